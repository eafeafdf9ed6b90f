"""Counts a network's predictions for a set of examples, as a meter around an evaluation does."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import nullcontext
from typing import Any

import torch
from torch import nn
from torch.nn.modules.module import register_module_forward_pre_hook

from neuro_engine.interop.adapted_module import OwnForwardNetwork
from neuro_engine.interop.module_copy import preserve_hook_lists
from neuro_engine.meter.counters import Zeros
from neuro_engine.meter.coverage import Coverage
from neuro_engine.meter.forward_pass import BatchSize
from neuro_engine.meter.recorder import Recorder
from neuro_engine.meter.tally import Tally
from neuro_engine.precision import FP16


@torch.no_grad()
def count_predictions(network: nn.Module, batches: Iterable[tuple[Any, int]]) -> Tally:
    """Run the network in evaluation mode. Each batch has the inputs, and the number of their examples.

    A kernel for several layers does not show whether their inputs are numbers of spikes. So the first batch of each
    shape runs layer by layer, which a hook enforces. Its shares of operations stand for those of the other batches.
    """
    tally, was_training, shapes = Tally(), network.training, set[object]()
    tally.trace.is_prediction = True
    recorder = Recorder(network.eval(), Tally(), tally, Coverage(), Zeros.of(FP16))
    try:
        with preserve_hook_lists(network), recorder.watch():
            for inputs, examples in batches:
                size = network.call.measure_batch(inputs) if isinstance(network, OwnForwardNetwork) else (examples, 0)
                shape = getattr(inputs, "shape", examples)
                by_layers = nullcontext() if shape in shapes else register_module_forward_pre_hook(lambda *_: None)
                with by_layers, recorder.declare(BatchSize(*size)):
                    network(inputs)
                shapes.add(shape)
    finally:
        network.train(was_training)
    return tally
