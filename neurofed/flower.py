"""Converts Flower's messages to the protocol's `Content` and back.

Only this module and a few adapters import flwr, because its internals change between minor versions. pyproject.toml
lists them, and `make lint` checks it.
"""

from __future__ import annotations

import math
import os
import re
from collections.abc import Iterable, Mapping
from typing import Any

os.environ.setdefault("FLWR_TELEMETRY_ENABLED", "0")
os.environ.setdefault("FLWR_DISABLE_UPDATE_CHECK", "1")

import numpy as np
from flwr.app import Array, ArrayRecord, ConfigRecord, Error, Message, Metadata, MetricRecord, RecordDict
from flwr.app.message.message import make_message
from flwr.supercore.task_identity import TaskIdentity

from neurofed.codecs.numbers import Numbers, pack, unpack
from neurofed.errors import DataError, ManifestError
from neurofed.storage.npy_lock import NPY_LOCK
from neurofed.transport import tensors
from neurofed.transport.buffers import Buffer, Rope
from neurofed.transport.record_names import METRICS, NUMBERS
from neurofed.v1 import records_pb2 as pb

SERVER_NODE_ID = 1
"""Node id of the aggregator, as in Flower's own engines."""
ERROR_CLIENT_APP = 2
ERROR_NODE_UNAVAILABLE = 5
ERROR_LATE = 4
"""Flower's error codes for a failed ClientApp, a lost node, and a reply that has not come in time."""
MAX_LIST_LENGTH = 100_000
_RAISED = re.compile(r"<class '([^']+)'>:<'(.*)'>", re.DOTALL)
"""How Flower's engines word an exception of a ClientApp: its type and its text."""
_AFTER_TRACEBACK = "Exception ClientAppException occurred. Message: "
"""On Ray, that text is a traceback. These words precede the original text at its end."""


LOCAL_RUN_NUMBER = 1
"""Flower's number of a run where we call an app directly. Any number works, because it has one run at a time."""


def set_identity(run_number: int, node_id: int) -> None:
    """Set this process's run and node in Flower, whose `Message` constructor reads them."""
    TaskIdentity.run_id, TaskIdentity.task_id, TaskIdentity.node_id = run_number, 1, node_id


def records_to_content(records: RecordDict) -> tuple[pb.Content, Rope]:
    """Split Flower's records into a header and the bytes of all arrays, which are not copied."""
    content, ropes = pb.Content(), []
    for name, record in array_records(records).items():
        arrays = to_numpy(record)
        content.arrays[name].CopyFrom(tensors.build_manifest(arrays))
        content.array_order.append(name)
        ropes.append(tensors.arrays_to_rope(arrays))
    for name, metrics in metric_records(records).items():
        _write_record(content.metrics[name], metrics)
    for name, config in config_records(records).items():
        _write_record(content.configs[name], config)
    blob = Rope.concatenate(ropes)
    content.blob.size_bytes, content.blob.xxh3_128 = len(blob), blob.checksum()
    return content, blob


def content_to_records(content: pb.Content, blob: Buffer) -> RecordDict:
    """Make Flower's records from a header and the bytes of its arrays.

    Raises:
        DataError: if header and bytes do not match.
    """
    records: dict[str, Any] = {}
    view, offset = memoryview(blob), 0
    for name in _array_order(content):
        manifest = content.arrays[name]
        size = tensors.size_bytes(manifest, limit_bytes=len(blob) - offset)
        records[name] = to_record(tensors.unpack(manifest, view[offset : offset + size]))
        offset += size
    if offset != len(blob):
        raise ManifestError(f"expected {offset} bytes of arrays, as in the header, got {len(blob)}")
    for name, metrics in content.metrics.items():
        records[name] = MetricRecord({k: _read_metric_value(v) for k, v in metrics.values.items()})
    for name, config in content.configs.items():
        records[name] = ConfigRecord({k: _read_value(v) for k, v in config.values.items()})
    return RecordDict(records)


def _array_order(content: pb.Content) -> Iterable[str]:
    if sorted(content.array_order) != sorted(content.arrays):
        raise ManifestError(
            f"the header orders the arrays {sorted(content.array_order)}, but declares {sorted(content.arrays)}"
        )
    return content.array_order


def array_records(records: RecordDict) -> dict[str, ArrayRecord]:
    """The array records, by name.

    Flower's property of this name returns a view with a reference to its owner. That makes a cycle, which would keep
    all arrays in memory until the next garbage collection.
    """
    return {name: record for name, record in records.items() if isinstance(record, ArrayRecord)}


def metric_records(records: RecordDict) -> dict[str, MetricRecord]:
    """The metric records, by name; see `array_records`."""
    return {name: record for name, record in records.items() if isinstance(record, MetricRecord)}


def config_records(records: RecordDict) -> dict[str, ConfigRecord]:
    """The configuration records, by name; see `array_records`."""
    return {name: record for name, record in records.items() if isinstance(record, ConfigRecord)}


def pack_metrics(metrics: Numbers) -> ConfigRecord:
    """Compress reported numbers, see `neurofed.codecs.numbers`."""
    return ConfigRecord({NUMBERS: pack(metrics)})


def unpack_metrics(records: RecordDict) -> RecordDict:
    """Undo `pack_metrics` in all records.

    Raises:
        DataError: if they cannot be read.
    """
    config = config_records(records).get(NUMBERS)
    if config is None:
        return records
    data = config.get(NUMBERS)
    if not isinstance(data, bytes):
        raise DataError(f"expected packed metrics as bytes, got {type(data).__name__}")
    rest = {name: record for name, record in records.items() if name != NUMBERS}
    return RecordDict({**rest, METRICS: MetricRecord(dict(unpack(data)))})


def size_bytes(records: RecordDict) -> int:
    """Size of records on the network: the bytes of their arrays, and the rest as protocol buffers."""
    total, rest = 0, pb.Content()
    for record in array_records(records).values():
        total += sum(math.prod(array.shape) * np.dtype(array.dtype).itemsize for array in record.values())
    for name, metrics in metric_records(records).items():
        _write_record(rest.metrics[name], metrics)
    for name, config in config_records(records).items():
        _write_record(rest.configs[name], config)
    return total + rest.ByteSize()


def to_numpy(record: ArrayRecord) -> dict[str, tensors.Array]:
    """An array record as numpy arrays, in its order."""
    with NPY_LOCK:
        return {name: array.numpy() for name, array in record.items()}


def to_record(arrays: Mapping[str, tensors.Array]) -> ArrayRecord:
    """Numpy arrays as an array record, in the same order. bfloat16 becomes float32, because Flower does not support it.

    The record holds the arrays themselves, not copies.
    """
    record = ArrayRecord()
    for name, array in arrays.items():  # one by one, because Flower copies arrays that it gets all at once
        record[name] = _ZeroCopyArray(_to_flower_dtype(array))
    return record


def copy_to_record(arrays: Mapping[str, tensors.Array]) -> ArrayRecord:
    """As `to_record`, but readers get writable copies: Flower's strategies compute in place."""
    return ArrayRecord({name: Array(_to_flower_dtype(array)) for name, array in arrays.items()})


_NUMPY_STYPE = Array(np.empty(0)).stype


class _ZeroCopyArray(Array):
    """An array without a copy. Flower's own runtime needs its bytes in numpy's file format; only then it is copied."""

    def __init__(self, array: tensors.Array) -> None:
        self.dtype, self.shape, self.stype = str(array.dtype), array.shape, _NUMPY_STYPE
        self._array = array.view()
        self._array.flags.writeable = False

    @property
    def data(self) -> bytes:  # type: ignore[override]
        """The array in numpy's file format."""
        return Array(self._array).data

    def numpy(self) -> tensors.Array:
        """The array, read-only."""
        return self._array


_ZeroCopyArray.__qualname__ = Array.__qualname__  # Flower's runtime identifies a record's type by this name


def _to_flower_dtype(array: tensors.Array) -> tensors.Array:
    return np.asarray(array, np.float32 if array.dtype == tensors.BFLOAT16 else None, order="C")


def _write_record(target: pb.Record, values: Mapping[str, Any]) -> None:
    for key, value in values.items():
        entry = target.values[key]
        match value:
            case bool():
                entry.flag = value
            case int() if -(2**63) <= value < 2**63:
                entry.integer = value
            case float():
                entry.number = value
            case str():
                entry.text = value
            case bytes():
                entry.data = value
            case list() if all(type(v) is int and -(2**63) <= v < 2**63 for v in value):
                entry.integers.values.extend(value)
            case list() if all(type(v) in (float, int) for v in value):
                entry.numbers.values.extend(value)
            case _:
                kind = type(value).__name__
                raise DataError(
                    f"record entry {key!r}: expected a number, text, bytes or a list of numbers, got {kind}"
                )


def _read_value(value: pb.Value) -> Any:
    kind = value.WhichOneof("kind")
    if kind is None:
        raise DataError("a message has a record entry without a value")
    content = getattr(value, kind)
    if kind in ("numbers", "integers"):
        if len(content.values) > MAX_LIST_LENGTH:
            raise DataError(f"expected lists of at most {MAX_LIST_LENGTH} values, got {len(content.values)}")
        return list(content.values)
    return content


def _read_metric_value(value: pb.Value) -> Any:
    if value.WhichOneof("kind") not in ("number", "integer", "numbers", "integers"):
        raise DataError(f"expected a number in a metric record, got {value.WhichOneof('kind')}")
    return _read_value(value)


def task_message(records: RecordDict, *, task_id: str, run_number: int, node_id: int, kind: str, group: str) -> Message:
    """The message a ClientApp receives for a task."""
    return make_message(
        metadata=Metadata(
            run_id=run_number,
            message_id=task_id,
            src_node_id=SERVER_NODE_ID,
            dst_node_id=node_id,
            reply_to_message_id="",
            group_id=group,
            created_at=0.0,
            ttl=float("inf"),
            message_type=kind,
        ),
        content=records,
    )


def get_failure_reason(reply: Message) -> str:
    """Why a node has failed; empty if it has not failed, or is not there."""
    if not reply.has_error() or reply.error.code == ERROR_NODE_UNAVAILABLE:
        return ""
    return describe_error(reply.error)


def describe_error(error: Error) -> str:
    """The cause of an error, without what Flower's engines put around it."""
    raised = _RAISED.fullmatch(error.reason or "")
    if raised is None:
        return error.reason or f"error {error.code}"
    kind, text = raised.groups()
    if _AFTER_TRACEBACK in text:
        traceback, _, text = text.rpartition(_AFTER_TRACEBACK)
        lines = (line.partition(": ") for line in reversed(traceback.splitlines()))
        first_line = text.partition("\n")[0]
        kind = next((name for name, _, rest in lines if rest == first_line and re.fullmatch(r"[\w.]+", name)), "")
    is_explained = kind.startswith("neurofed.")  # our own errors are whole sentences
    return ": ".join(filter(None, ("" if is_explained else kind, text))) or f"error {error.code}"


def reply_message(
    request: Message, records: RecordDict | None, reason: str = "", code: int = ERROR_CLIENT_APP
) -> Message:
    """The reply to `request`, with records or with an error."""
    if records is None:
        return Message(Error(code, reason), reply_to=request)
    return Message(records, reply_to=request)
