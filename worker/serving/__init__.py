"""Answers predictions over HTTP and gRPC with the model in use, while the worker trains (`--serve`)."""

from typing import Final

from neurofed.link.channels import OPTIONS

MAX_BYTES: Final = 32 << 20
"""The largest file."""
MAX_REQUESTS: Final = 32
"""Files at once on each port. The model reads one, the others arrive or wait."""
MAX_STORED_BYTES: Final = 5 * MAX_BYTES
"""All files of both ports together. The folder for temporary files may be in memory."""
_SIZES: Final = {f"grpc.max_{way}_message_length": MAX_BYTES + 1024 for way in ("send", "receive")}
GRPC_OPTIONS: Final = tuple((dict(OPTIONS) | _SIZES).items())
