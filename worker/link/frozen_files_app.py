"""Receives frozen files on Flower's own engines, whose nodes cannot call the aggregator."""

from __future__ import annotations

from pathlib import Path

from flwr.app import ConfigRecord, Context, Message, RecordDict
from flwr.clientapp.typing import ClientAppCallable

from neurofed import flower
from neurofed.storage import frozen_store
from neurofed.storage.frozen_store import Download, FrozenStore
from neurofed.transport.record_names import ARRAYS, ATTACHED_FILES, CONFIG
from worker.link.frozen_files import require_cache


def open_store(context: Context) -> FrozenStore | None:
    """Open the store in the node's state folder, if it names one. Flower starts a new process for each message."""
    folder = context.node_config.get("state-dir")
    return FrozenStore(Path(str(folder))) if folder else None


def receive_piece(message: Message, context: Context) -> Message:
    """Store the piece in a message, if it is the next one. The reply says how many bytes the node has."""
    config = flower.config_records(message.content)[CONFIG]
    store = open_store(context)
    digest = frozen_store.require_digest(config["sha256"])
    size_bytes = int(str(config["size"]))
    offset = size_bytes
    complete = True
    if not frozen_store.find(digest):
        store = store or require_cache()
        store.prune([digest])
        download = Download(store, digest, str(message.metadata.dst_node_id))
        if (piece := flower.array_records(message.content).get(ARRAYS)) and config["offset"] == download.offset:
            download.append(flower.to_numpy(piece)["piece"].tobytes(), size_bytes)
        offset = download.offset
        complete = download.complete
    return Message(RecordDict({CONFIG: ConfigRecord({"offset": offset, "complete": complete})}), reply_to=message)


def require_frozen_files(message: Message, context: Context, call_next: ClientAppCallable) -> Message:
    """Store the files that come with a task, or ask for those that this machine lacks.

    On a Ray cluster, a node's task may run on another machine than the one that has received the pieces.
    """
    configs = flower.config_records(message.content).values()
    digests = [digest for config in configs for digest in frozen_store.list_task_files(config)]
    store = open_store(context)
    if attached := flower.array_records(message.content).get(ATTACHED_FILES):
        del message.content[ATTACHED_FILES]
        store = store or require_cache()
        store.prune(digests)
        for content in flower.to_numpy(attached).values():
            store.add(content.tobytes())
    elif lacking := [digest for digest in digests if not frozen_store.find(digest)]:
        return Message(RecordDict({ATTACHED_FILES: ConfigRecord(dict.fromkeys(lacking, True))}), reply_to=message)
    return call_next(message, context)
