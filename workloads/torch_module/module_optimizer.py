"""Makes the optimizer of a round for a user's module."""

from __future__ import annotations

from torch.optim import Optimizer

from neuro_engine.network import SpikingNetwork
from workloads.settings import require
from workloads.torch_module.prepared import PreparedModule
from workloads.torch_module.settings import ModuleSettings
from workloads.torch_module.wrapped_optimizers import is_private
from workloads.training.optimizers import create_optimizer


def create_module_optimizer(
    prepared: PreparedModule, settings: ModuleSettings, model: SpikingNetwork, round_number: int
) -> Optimizer:
    """That of the settings, or of the workload's function. The schedule of the settings applies to both."""
    if prepared.workload.optimizer is None:
        return create_optimizer(model.parameters(), settings, settings.lr_in_round(round_number))
    optimizer = prepared.call_optimizer(model)
    if is_private(optimizer):
        cause = f"{type(optimizer).__name__} clips the gradient of each example"
        scales_loss = "fp16" in settings.precision
        require(not scales_loss, f"{cause}, which the loss scale changes: pass precision='fp32'")
        require(not settings.micro_batch, f"{cause}, which micro_batch scales down: remove micro_batch")
    for group in optimizer.param_groups:
        group["lr"] *= settings.lr_in_round(round_number) / settings.lr
    return optimizer
