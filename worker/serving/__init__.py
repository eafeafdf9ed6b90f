"""Answers predictions over HTTP and gRPC with the model in use, while the worker trains (`--serve`)."""

from typing import Final

from neurofed.link.channels import OPTIONS

MAX_BYTES: Final = 32 << 20
"""The largest file."""
MAX_REQUESTS: Final = 4
"""Files at once. The model reads one, the others wait."""
_SIZES: Final = {f"grpc.max_{way}_message_length": MAX_BYTES + 1024 for way in ("send", "receive")}
GRPC_OPTIONS: Final = tuple((dict(OPTIONS) | _SIZES).items())
