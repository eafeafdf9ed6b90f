"""Secure aggregation in the worker's ClientApp: answers queries for keys, letters and shares, and masks vectors.

The secrets of a round are in the state of Flower's `Context`, which stays in the node's memory between messages. If the
node restarts, it answers with an error, and the other workers continue without it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from flwr.app import ArrayRecord, ConfigRecord, Context, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp

from neurofed import flower
from neurofed.errors import UpdateError
from neurofed.secagg import fixed_point, messages, short_words
from neurofed.secagg.keystream import Words
from neurofed.secagg.messages import Keys
from neurofed.transport.record_names import CONFIG, METRICS
from worker.privacy.disclosure import trusts_aggregator
from worker.privacy.secagg import MaskedWorker
from worker.trainer import Arrays

_Config = Mapping[str, Any]
Records = dict[str, ArrayRecord | MetricRecord | ConfigRecord]
_SECRETS_RECORD, _METRICS_RECORD = "secagg-secrets", "secagg-metrics"
"""Records of the context's state."""


def add_secagg_queries(app: ClientApp) -> None:
    """Give an app a handler for each query of the protocol."""
    steps = {messages.KEYS: _create_keys, messages.LETTERS: _create_letters, messages.SHARES: _reveal_shares}
    for name, step in steps.items():
        app.query(name)(_create_handler(step))


def restore_worker(context: Context, config: _Config) -> MaskedWorker:
    """This worker in the session of a message.

    Raises:
        UpdateError: if it has no secrets of this session.
    """
    stored = context.state.config_records.get(_SECRETS_RECORD)
    worker = MaskedWorker.from_state(stored) if stored else None
    if worker is None or config.get(messages.SESSION) != worker.session:
        raise UpdateError(messages.RESTARTED)
    return worker


def mask_update(context: Context, config: _Config, model: Arrays, weight: int, metrics: Mapping[str, float]) -> Records:
    """The reply to a training task: the model, masked with its weight in the mean. See `mask_vector`."""
    large = frozenset(str(config.get(messages.LARGE, "")).split("\0"))
    vector = fixed_point.encode_weighted(model, weight, restore_worker(context, config).workers, large)
    return mask_vector(context, config, vector, metrics)


def mask_vector(context: Context, config: _Config, vector: Words, metrics: Mapping[str, float]) -> Records:
    """The reply to a task: the masked vector, and the metrics.

    Args:
        context: has the secrets.
        config: the task's configuration.
        vector: is changed in place.
        metrics: the metrics that the aggregator may see.

    Raises:
        UpdateError: if the letters belong to another round, or the values are too large for short words.
    """
    word_bytes = short_words.read_word_bytes(config)
    is_short = word_bytes < short_words.WHOLE_BYTES
    with _advance_worker(context, config) as worker:
        if is_short and not short_words.fit(vector, worker.workers, word_bytes):
            raise UpdateError(messages.TOO_LARGE)
        masked = worker.mask(messages.unpack(_read_bytes(config, messages.LETTERS), messages.SEALED_BYTES), vector)
    context.state[_METRICS_RECORD] = MetricRecord(dict(metrics))
    array = flower.to_record(
        {messages.MASKED: short_words.pack(masked, word_bytes) if is_short else masked.view("<i8")}
    )
    return {messages.MASKED: array, METRICS: MetricRecord(dict(metrics))}


@contextmanager
def _advance_worker(context: Context, config: _Config) -> Iterator[MaskedWorker]:
    """Context manager: stores the worker after a step. A step that fails counts too."""
    worker = restore_worker(context, config)
    try:
        yield worker
    finally:
        context.state[_SECRETS_RECORD] = ConfigRecord(worker.state)


def _create_keys(node_id: int, context: Context, config: _Config) -> dict[str, bytes]:
    """Begin a round: delete the secrets of the last one, and create new keys."""
    session = _read_bytes(config, messages.SESSION)
    threshold = config.get(messages.THRESHOLD)
    if not isinstance(threshold, int) or threshold < 1:
        raise UpdateError(f"{messages.THRESHOLD}: expected a positive number, got {threshold!r}")
    worker = MaskedWorker(node_id, threshold, session)
    keys = worker.keys()
    context.state[_SECRETS_RECORD] = ConfigRecord(worker.state)
    context.state[_METRICS_RECORD] = MetricRecord()
    answers = {messages.KEYS: keys.to_bytes()}
    if trusts_aggregator(context.node_config):
        answers[messages.TRUSTS] = b""
    return answers


def _create_letters(_node_id: int, context: Context, config: _Config) -> dict[str, bytes]:
    table = messages.unpack(_read_bytes(config, messages.ROSTER), messages.KEYS_BYTES)
    with _advance_worker(context, config) as worker:
        letters = worker.letters({other: Keys.from_bytes(keys) for other, keys in table.items()})
    return {messages.LETTERS: messages.pack(letters)}


def _reveal_shares(_node_id: int, context: Context, config: _Config) -> dict[str, bytes]:
    with _advance_worker(context, config) as worker:
        shares = worker.shares(messages.unpack(_read_bytes(config, messages.ARRIVED), 0))
    del context.state[_SECRETS_RECORD]
    return {messages.SHARES: messages.pack(shares.seeds), messages.KEY_SHARES: messages.pack(shares.keys)}


def _create_handler(step: Callable[[int, Context, _Config], dict[str, bytes]]) -> Callable[[Message, Context], Message]:
    """Create the handler of a query.

    Each reply repeats the round's metrics, because the run's snapshot only keeps those of the last reply.
    """

    def answer(message: Message, context: Context) -> Message:
        (config,) = flower.config_records(message.content).values()
        answers: dict[str, Any] = dict(step(message.metadata.dst_node_id, context, config))
        metrics = MetricRecord(dict(context.state.metric_records[_METRICS_RECORD]))
        return Message(RecordDict({CONFIG: ConfigRecord(answers), METRICS: metrics}), reply_to=message)

    return answer


def _read_bytes(config: _Config, name: str) -> bytes:
    value = config.get(name)
    if not isinstance(value, bytes):
        raise UpdateError(f"{name}: expected bytes, got {type(value).__name__}")
    return value
