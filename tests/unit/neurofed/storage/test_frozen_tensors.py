"""A worker fetches only those tensors of a frozen file that it has in no other file."""

import asyncio
import hashlib

import numpy as np
import pytest
import safetensors.numpy

from neurofed.storage import frozen_store, frozen_tensors
from neurofed.storage.frozen_store import FrozenStore
from neurofed.transport.record_names import CONFIG, FROZEN_FILE
from neurofed.v1 import fleet_pb2
from worker.link.frozen_files import fetch_files

RANDOM = np.random.default_rng(0)
MATRIX, OTHER = RANDOM.bytes(2_500_000), RANDOM.bytes(2_500_000)


def save(**tensors):
    return safetensors.numpy.save({name: np.frombuffer(data, np.uint8) for name, data in tensors.items()})


class Source:
    """Answers requests for one file, which no store of this process has."""

    def __init__(self, folder, content):
        self.digest = hashlib.sha256(content).hexdigest()
        self.path = folder / f"source-{self.digest}"
        self.path.write_bytes(content)
        self.sent_bytes = self.open_requests = self.most_requests = 0
        self.before_piece = lambda: None

    async def read_piece(self, request):
        self.open_requests += 1
        self.most_requests = max(self.most_requests, self.open_requests)
        await asyncio.sleep(0.001)
        self.open_requests -= 1
        if request.offset:
            self.before_piece()
        data, size = frozen_store.read_piece(self.path, request.offset, request.max_bytes)
        self.sent_bytes += len(data)
        tensors = frozen_tensors.describe_tensors(self.path) if request.lists_tensors else ()
        return fleet_pb2.ReadFrozenFileResponse(size_bytes=size, data=data, tensors=tensors)

    def fetch_into(self, store):
        task = fleet_pb2.Task()
        task.content.configs[CONFIG].values[f"{FROZEN_FILE}constants"].text = self.digest
        assert asyncio.run(fetch_files(task, store, "w", self.read_piece))
        assert store.get_path(self.digest).read_bytes() == self.path.read_bytes()


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr(frozen_store, "_opened", {})
    store = FrozenStore(tmp_path / "state")
    store.add(save(whitening=MATRIX, mean=bytes(8)))
    store.add(b"no safetensors file")
    return store


def test_a_tensor_under_another_name_and_at_another_place_is_not_sent_again(tmp_path, store):
    source = Source(tmp_path, save(a=OTHER, b=MATRIX, c=bytes(100)))
    source.fetch_into(store)
    assert len(OTHER) < source.sent_bytes < len(OTHER) + 1000


def test_a_tensor_with_one_other_byte_is_sent(tmp_path, store):
    source = Source(tmp_path, save(whitening=MATRIX[:-1] + bytes([MATRIX[-1] ^ 1])))
    source.fetch_into(store)
    assert source.sent_bytes == source.path.stat().st_size


def test_a_file_that_is_deleted_meanwhile_costs_only_the_download(tmp_path, store):
    source, files = Source(tmp_path, save(a=OTHER * 4, b=MATRIX)), store.list_recent(9)
    source.before_piece = lambda: [file.unlink(missing_ok=True) for file in files]
    source.fetch_into(store)
    assert source.sent_bytes == source.path.stat().st_size


def test_pieces_do_not_wait_for_each_other_and_none_is_sent_twice(tmp_path, store):
    source = Source(tmp_path, OTHER * 2)
    source.fetch_into(store)
    assert source.most_requests > 1
    assert source.sent_bytes == 2 * len(OTHER)


@pytest.mark.parametrize(
    "header", [b"[]", b'{"a": 1}', b'{"a": {"data_offsets": [0, 1e999]}}', b'{"a": {"data_offsets": [0, 99999]}}']
)
def test_a_file_with_a_wrong_header_has_no_tensors(tmp_path, header):
    (tmp_path / "file").write_bytes(len(header).to_bytes(8, "little") + header + bytes(50_000))
    assert frozen_tensors.describe_tensors(tmp_path / "file") == ()
