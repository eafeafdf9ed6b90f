import gc
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait

import numpy as np
import pytest
from flwr.app import ArrayRecord

from neurofed import flower
from workloads.data.private.disk_cache import DiskCache
from workloads.readers.events.arrays import read_npy, read_npz


@pytest.mark.parametrize("kind", ["cache", "npy", "npz", "flower"])
def test_another_thread_may_read_while_a_header_is_parsed(tmp_path, kind):
    table = np.array([(1000, 3, 4, 1), (2000, 5, 6, 0)], [(name, "i8") for name in "txyp"])
    np.save(tmp_path / "a.npy", table)
    np.savez(tmp_path / "a.npz", table)
    cache, record, others = DiskCache.from_environment(), ArrayRecord([table["x"]]), []
    cache.store(entry := cache.locate(tmp_path / "a.npy", "columns"), table["x"])
    read = {
        "cache": lambda: cache.load(entry),
        "npy": lambda: read_npy(tmp_path / "a.npy", None)[0].x,
        "npz": lambda: read_npz(tmp_path / "a.npz", None)[0].x,
        "flower": lambda: flower.to_numpy(record)["0"],
    }[kind]
    thresholds, reader = gc.get_threshold(), threading.current_thread()

    def let_another_read(*_):  # as any finalizer may
        if threading.current_thread() is reader and sys._getframe(1).f_code.co_name == "parse" and len(others) < 8:
            others.append(pool.submit(read))
            wait(others, 0.01)

    with ThreadPoolExecutor(1) as pool:
        gc.callbacks.append(let_another_read)
        gc.set_threshold(1, 10**6, 10**6)
        try:
            found = read()
        finally:
            gc.set_threshold(*thresholds)
            gc.callbacks.remove(let_another_read)
    assert {tuple(x) for x in (found, *(other.result() for other in others))} == {(3, 5)}
