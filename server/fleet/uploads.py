"""Receives a worker's result, and checks it: names, shapes, types, sizes and the checksum.

An upload does not depend on a stream. If the connection breaks, it continues on the next stream.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from pathlib import Path

from neurofed.errors import DamagedError, DataError
from neurofed.transport import tensors
from neurofed.transport.buffers import Buffer
from neurofed.transport.framing import Chunk
from neurofed.transport.record_names import CONFIG, MAY_OMIT, MODEL_BYTES
from neurofed.transport.transfer import MAX_BLOB_BYTES, BlobReceiver
from neurofed.transport.unchanged import has_omissions, restore_manifest
from neurofed.v1 import fleet_pb2

MAX_HEADER_BYTES = 1 << 20
"""The largest result without its blob. It holds manifests and numbers."""
_BUDGET_FACTOR, _BUDGET_BYTES = 4, 16 << 20
_MAX_DAMAGED_CHUNKS = 3
_MAX_REMEMBERED_UPDATES = 256


def max_result_bytes(task: fleet_pb2.Task) -> int:
    """The largest result that a worker may upload for a task: four times the size of the task's arrays, plus 16 MiB.

    A task may contain only a change of the model. Then the size of the whole model counts, which the configuration has.
    """
    configs, sent_bytes = task.content.configs, task.content.blob.size_bytes
    if CONFIG in configs and MODEL_BYTES in configs[CONFIG].values:  # without this check, protobuf would add the entry
        sent_bytes = max(sent_bytes, configs[CONFIG].values[MODEL_BYTES].integer)
    return min(MAX_BLOB_BYTES, _BUDGET_FACTOR * sent_bytes + _BUDGET_BYTES)


def _may_omit(task: fleet_pb2.Task) -> bool:
    configs = task.content.configs
    return CONFIG in configs and MAY_OMIT in configs[CONFIG].values


@dataclass(slots=True)
class _PartialUpload:
    """A result that is being uploaded.

    Attributes:
        task: the task that it answers.
        result: its header.
        receiver: the bytes that have arrived.
        bytes_up: the size of all frames received for it, over all streams.
        damaged: the number of chunks that arrived damaged.
    """

    task: fleet_pb2.Task
    result: fleet_pb2.Result
    receiver: BlobReceiver
    bytes_up: int = 0
    damaged: int = 0


@dataclass(frozen=True, slots=True)
class CompleteUpload:
    """A complete result.

    Attributes:
        result: its header.
        blob: the bytes of its arrays.
        bytes_up: the size of all frames received for it.
    """

    result: fleet_pb2.Result
    blob: Buffer
    bytes_up: int


class UploadReceiver:
    """Receives the results of one worker, one at a time. A partial upload is kept while the worker is away.

    Args:
        worker: the worker's name, for error messages.
        folder: the folder for results that are not aggregated yet. With None, they are kept in memory.
    """

    def __init__(self, worker: str, folder: Path | None = None) -> None:
        self._worker, self._folder = worker, folder
        self._upload: _PartialUpload | None = None
        self._delivered: OrderedDict[tuple[str, bytes], tuple[str, bytes]] = OrderedDict()

    def open(self, task: fleet_pb2.Task, result: fleet_pb2.Result, frame_bytes: int) -> int:
        """Check the header of a result, and start or continue its upload.

        Args:
            task: the worker's task.
            result: the header.
            frame_bytes: the size of the header's frame.

        Returns:
            How many bytes of the blob have already arrived, on an earlier stream.

        Raises:
            DataError: if the header breaks a rule.
        """
        announced = result.content.blob
        self._check(task, result)
        upload = self._upload
        if upload and upload.task.task_id == task.task_id and upload.receiver.announced == announced:
            upload.result = result
        else:
            earlier = upload.bytes_up if upload and upload.task.task_id == task.task_id else 0
            receiver = BlobReceiver(announced, max_result_bytes(task), self._folder)
            self._upload = upload = _PartialUpload(task, result, receiver, earlier)
        upload.bytes_up += frame_bytes
        return upload.receiver.received_bytes

    def add(self, chunk: Chunk, frame_bytes: int) -> int:
        """Store the next chunk of the announced blob, and return its size.

        Raises:
            DamagedError: if the chunk was damaged on the way.
            DataError: if the chunk breaks a rule, or too many chunks were damaged.
            OSError: if there is no space for the chunk.
        """
        upload = self._upload
        if upload is None:
            raise DataError("the worker sent chunks before it announced a result")
        upload.bytes_up += frame_bytes
        try:
            return upload.receiver.add(chunk)
        except DamagedError:
            upload.damaged += 1
            if upload.damaged > _MAX_DAMAGED_CHUNKS:
                raise DataError(f"{upload.damaged} chunks arrived damaged (wrong CRC-32C)") from None
            raise

    def take(self) -> CompleteUpload | None:
        """Return the result if it is complete, else None.

        Raises:
            DataError: if the checksum differs from the announced one, or the update is that of an earlier task.
        """
        upload = self._upload
        if upload is None or not upload.receiver.complete:
            return None
        self._upload = None
        blob = upload.receiver.finish()
        content = upload.result.content
        is_part = _may_omit(upload.task) and any(map(has_omissions, content.arrays.values()))
        if content.blob.size_bytes and not is_part:  # scores, which have no arrays, and parts of a model may repeat
            self._require_new(upload.task, content.blob.xxh3_128)
        return CompleteUpload(upload.result, blob, upload.bytes_up)

    @property
    def position(self) -> tuple[int, int]:
        """The bytes of the announced blob that have arrived, and its size."""
        receiver = self._upload.receiver if self._upload else None
        return (receiver.received_bytes, receiver.announced.size_bytes) if receiver else (0, 0)

    def drop(self, unless_for: str = "") -> None:
        """Delete the partial upload, because its task has ended or was withdrawn. Keep that of the named task."""
        if self._upload and self._upload.task.task_id != unless_for:
            self._upload = None

    def _check(self, task: fleet_pb2.Task, result: fleet_pb2.Result) -> None:
        content, limit = result.content, max_result_bytes(task)
        if (size := result.ByteSize()) > MAX_HEADER_BYTES:
            raise DataError(f"expected a result of at most {MAX_HEADER_BYTES} bytes beside its blob, got {size}")
        declared = 0
        for name, manifest in content.arrays.items():
            declared += tensors.size_bytes(manifest, limit)
            if name in task.content.arrays:
                expected = task.content.arrays[name]
                whole = restore_manifest(manifest, expected) if _may_omit(task) else manifest
                tensors.require_same_tensors(whole, expected, f"worker {self._worker}")
        if declared > limit:
            raise DataError(f"expected at most {limit} bytes of tensors, got {declared} declared")
        if declared != content.blob.size_bytes:
            raise DataError(f"expected a blob of the declared {declared} bytes, got {content.blob.size_bytes}")

    def _require_new(self, task: fleet_pb2.Task, checksum: bytes) -> None:
        """Check that the update differs from those of earlier tasks.

        Training from two different models cannot lead to the same bits. An update that equals the model it started
        from is allowed to repeat: training has changed nothing.

        Raises:
            DataError: if the worker sent the same update for an earlier task with another model.
        """
        model = task.content.blob.xxh3_128
        if checksum == model:
            return
        earlier, earlier_model = self._delivered.setdefault((task.run_id, checksum), (task.task_id, model))
        if earlier_model != model:
            raise DataError(f"the worker sent the update of {earlier} again")
        while len(self._delivered) > _MAX_REMEMBERED_UPDATES:
            self._delivered.popitem(last=False)
