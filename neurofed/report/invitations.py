"""An open invitation, as `neurofed workers` and the web page show it."""

from __future__ import annotations

from neurofed.report.data import JsonObject
from neurofed.v1.monitor_pb2 import InvitationEntry


def invitation_to_dict(entry: InvitationEntry) -> JsonObject:
    """Its `condition` is `installing` once its only board, or its last one, has called, and `invited` before."""
    has_called = entry.uses == 1 and not entry.is_upgrade and entry.HasField("contact_age_s") and not entry.last_error
    return {
        "name": entry.name,
        "condition": "installing" if has_called or entry.used >= entry.uses else "invited",
        "expires_unix_s": entry.expires_unix_s,
        "is_upgrade": entry.is_upgrade,
        "uses": entry.uses,
        "used": entry.used,
        "data_name": entry.data,
        "address": entry.address,
        "contact_age_s": round(entry.contact_age_s, 1) if entry.HasField("contact_age_s") else None,
        "last_error": entry.last_error,
    }
