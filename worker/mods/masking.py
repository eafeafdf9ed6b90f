"""Masks a handler's reply, so that the aggregator learns only the total of several workers."""

from __future__ import annotations

from typing import Any

import numpy as np
from flwr.app import Context, Message, RecordDict
from flwr.clientapp.typing import ClientAppCallable

from neurofed import flower, metrics
from neurofed.options import spec
from neurofed.secagg.messages import SESSION
from neurofed.transport.record_names import (
    METRICS,
    SUMS,
)
from worker.data.own_data import reveal_errors
from worker.handlers.messages import read_config, read_update, select_control
from worker.privacy.disclosure import (
    disclose_training,
    require_masked_sums,
    trusts_aggregator,
)
from worker.privacy.secagg_app import mask_update, mask_vector, restore_worker


def mask_model(message: Message, context: Context, call_next: ClientAppCallable) -> Message:
    """Mask the trained model, if the run has secure aggregation."""
    reply = call_next(message, context)
    config = read_config(message)
    if SESSION not in config or (update := read_update(reply)) is None:
        return reply
    model, values = update
    run = spec.from_run_config(config)
    weight = 1 if run.equal_weights else int(values[metrics.NUM_EXAMPLES])
    masked = mask_update(context, config, model, weight, disclose_training(run, values))
    return Message(RecordDict({**masked, **select_control(reply)}), reply_to=message)


def mask_sums(message: Message, context: Context, call_next: ClientAppCallable) -> Message:
    """Sums are always masked. The aggregator needs the text of the protocol's errors, to decide on a second attempt."""
    config = read_config(message)
    with reveal_errors():
        threshold = restore_worker(context, config).threshold
        require_masked_sums(threshold, config, trusts=trusts_aggregator(context.node_config))
    reply = call_next(message, context)
    sums = flower.to_numpy(flower.array_records(reply.content)[SUMS])[SUMS]
    sums.flags.writeable = True  # the handler has given them up, and a copy would be the worker's peak of memory
    cost: dict[str, Any] = dict(flower.metric_records(reply.content)[METRICS])
    with reveal_errors():
        return Message(RecordDict(mask_vector(context, config, sums.view(np.uint64), cost)), reply_to=message)
