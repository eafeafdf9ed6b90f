"""Secure aggregation in the worker's ClientApp: answers queries for keys, letters and shares, and masks the update.

The secrets of a round are only in the memory of this process, so the process must live for the whole round. If it
restarts, it answers with an error, and the other workers continue without it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from flwr.app import ArrayRecord, ConfigRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp

from neurofed import flower
from neurofed.errors import UpdateError
from neurofed.secagg import fixed, messages
from neurofed.secagg.messages import Keys
from neurofed.transport.record_names import CONFIG, METRICS
from worker.secagg import MaskedWorker
from worker.trainer import Arrays

_Config = Mapping[str, Any]


class SecAggClient:
    """Adds secure aggregation to a ClientApp.

    Args:
        app: the app. It gets a handler for each query of the protocol.
    """

    def __init__(self, app: ClientApp) -> None:
        self._session = b""
        self._worker: MaskedWorker | None = None
        self._metrics: dict[str, Any] = {}
        steps: Mapping[str, Callable[[int, _Config], dict[str, bytes]]] = {
            messages.KEYS: self._create_keys,
            messages.LETTERS: self._create_letters,
            messages.SHARES: self._reveal_shares,
        }
        for name, step in steps.items():
            app.query(name)(_create_handler(step, self._metrics))

    def mask_update(
        self, config: _Config, model: Arrays, weight: int, metrics: Mapping[str, float]
    ) -> dict[str, ArrayRecord | MetricRecord | ConfigRecord]:
        """The reply to a task: the masked model, and its metrics.

        Args:
            config: the task's configuration.
            model: the trained model.
            weight: its weight in the mean, which is masked too.
            metrics: the metrics that the aggregator may see.

        Raises:
            UpdateError: if the model cannot be masked, or the letters belong to another round.
        """
        worker = self._require_worker(config)
        vector = fixed.encode_weighted(model, weight, worker.workers)
        letters = messages.unpack(_read_bytes(config, messages.LETTERS), messages.SEALED_BYTES)
        masked = worker.mask(letters, vector)
        self._metrics.update(metrics)
        array = flower.to_record({messages.MASKED: masked.view("<i8")})
        return {messages.MASKED: array, METRICS: MetricRecord(dict(self._metrics))}

    def _create_keys(self, node_id: int, config: _Config) -> dict[str, bytes]:
        """Begin a round: delete the secrets of the last one, and create new keys."""
        session, threshold = _read_bytes(config, messages.SESSION), config.get(messages.THRESHOLD)
        if not isinstance(threshold, int) or threshold < 1:
            raise UpdateError(f"{messages.THRESHOLD}: expected a positive number, got {threshold!r}")
        self._session, self._worker = session, MaskedWorker(node_id, threshold, session)
        self._metrics.clear()
        return {messages.KEYS: self._worker.keys().to_bytes()}

    def _create_letters(self, _node_id: int, config: _Config) -> dict[str, bytes]:
        table = messages.unpack(_read_bytes(config, messages.ROSTER), messages.KEYS_BYTES)
        roster = {worker: Keys.from_bytes(keys) for worker, keys in table.items()}
        return {messages.LETTERS: messages.pack(self._require_worker(config).letters(roster))}

    def _reveal_shares(self, _node_id: int, config: _Config) -> dict[str, bytes]:
        arrived = messages.unpack(_read_bytes(config, messages.ARRIVED), 0)
        shares = self._require_worker(config).shares(arrived)
        self._worker = None
        return {messages.SHARES: messages.pack(shares.seeds), messages.KEY_SHARES: messages.pack(shares.keys)}

    def _require_worker(self, config: _Config) -> MaskedWorker:
        if self._worker is None or _read_bytes(config, messages.SESSION) != self._session:
            raise UpdateError("secure aggregation: this worker has no keys for the round, because it restarted")
        return self._worker


def _create_handler(
    step: Callable[[int, _Config], dict[str, bytes]], metrics: Mapping[str, Any]
) -> Callable[[Message, Context], Message]:
    """Create the handler of a query.

    Each reply repeats the round's metrics, because the run's snapshot only keeps those of the last reply.
    """

    def answer(message: Message, _context: Context) -> Message:
        (config,) = flower.config_records(message.content).values()
        answers: dict[str, Any] = dict(step(message.metadata.dst_node_id, config))
        records = RecordDict({CONFIG: ConfigRecord(answers), METRICS: MetricRecord(dict(metrics))})
        return Message(records, reply_to=message)

    return answer


def _read_bytes(config: _Config, name: str) -> bytes:
    value = config.get(name)
    if not isinstance(value, bytes):
        raise UpdateError(f"{name}: expected bytes, got {type(value).__name__}")
    return value
