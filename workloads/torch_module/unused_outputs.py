"""Finds layers that only feed an output which the run does not use, as the head in `return features, scores`."""

from __future__ import annotations

from typing import Any, NamedTuple

from torch import Tensor

from neuro_engine.interop.module_call import arrange_batch
from neuro_engine.interop.module_copy import copy_module, find_reached_parameters, find_tensors, preserve_hook_lists
from workloads.torch_module.prepared import PreparedModule


class UnusedOutput(NamedTuple):
    """An output that is not the first: the size of its last axis, and the parameters that the first does not use."""

    width: int
    parameters: list[str]


def find_unused_outputs(prepared: PreparedModule, batch_size: int) -> list[UnusedOutput]:
    """The unused outputs that have parameters of their own. Empty if the user has chosen the output."""
    if prepared.workload.output is not None:
        return []
    adapted = prepared.adapted
    call = copy_module(adapted.call).train()
    returned: list[Tensor] = []

    def keep_outputs(result: Any) -> Tensor:
        returned[:] = find_tensors(result)  # in the layout `step`, those of the last step
        return adapted.call.select(result)

    call.output = keep_outputs
    examples = adapted.restore_batch(prepared.draw_batch(batch_size).inputs)
    with preserve_hook_lists(call):
        chosen = call(arrange_batch(examples, call.layout))
    used = set(find_reached_parameters(chosen))
    others = {x: name for name, x in call.module.named_parameters() if x.requires_grad and x not in used}
    if not others:
        return []
    unused = []
    for output in returned:
        reached = set(find_reached_parameters(output))
        if names := [name for x, name in others.items() if x in reached]:
            unused.append(UnusedOutput(output.shape[-1] if output.dim() else 1, names))
    return unused
