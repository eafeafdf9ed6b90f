"""Leaves the tensors that training has not changed out of an update, so that a narrow client uploads less."""

from __future__ import annotations

from flwr.app import Context, Message
from flwr.clientapp.typing import ClientAppCallable

from neurofed import flower
from neurofed.transport.record_names import ARRAYS, MAY_OMIT
from neurofed.transport.unchanged import omit_unchanged
from worker.handlers.messages import read_config, read_inputs, read_update
from worker.mods.codec import has_codec


def leave_out_unchanged(message: Message, context: Context, call_next: ClientAppCallable) -> Message:
    """A masked or encoded update stays whole, and so does one for an aggregator that has not allowed this."""
    reply = call_next(message, context)
    config = read_config(message)
    if MAY_OMIT in config and not has_codec(config) and (update := read_update(reply)):
        reply.content[ARRAYS] = flower.to_record(omit_unchanged(update[0], read_inputs(message).model))
    return reply
