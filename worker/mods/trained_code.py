"""Gives a stored model the code that trained it. No other task can select a saved version of a package."""

from __future__ import annotations

from flwr.app import Context, Message
from flwr.clientapp.typing import ClientAppCallable

from neurofed import flower
from neurofed.options import spec
from neurofed.transport.record_names import CODE_DIGEST, EVALUATE, HAND_OUT, PURPOSE, STORED_MODEL
from workloads import registry
from workloads.trained_code import find_trained_code


def use_trained_code(message: Message, context: Context, call_next: ClientAppCallable) -> Message:
    """Refuse to deploy or to score a stored model if this worker has neither the model's code nor a copy of it."""
    configs = list(flower.config_records(message.content).values())
    if message.metadata.message_type != EVALUATE or len(configs) != 1:
        return call_next(message, context)
    if configs[0].get(PURPOSE) != HAND_OUT and STORED_MODEL not in configs[0]:
        return call_next(message, context)
    code = find_trained_code(spec.from_run_config(configs[0]).workload, configs[0].get(CODE_DIGEST, ""))
    with registry.provide(code.require()):
        return call_next(message, context)
