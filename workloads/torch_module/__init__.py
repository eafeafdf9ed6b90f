"""A workload made of a torch module and Datasets: `neurofed.define_workload`. This module does not import torch."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from neurofed.errors import ConfigError
from workloads.own_data import KINDS, Layout
from workloads.registry import SCRIPT_WORKLOAD
from workloads.settings import from_preset, override, require
from workloads.torch_module.definition import ModuleDefinition
from workloads.torch_module.settings import ModuleSettings, create_settings_class, format_setting, is_module

if TYPE_CHECKING:
    from torch import Tensor, nn
    from torch.optim import Optimizer

    from neuro_engine.interop.module_call import InputLayout
    from workloads.base import FederatedTask
    from workloads.torch_module.task import ModuleTask

DEFAULT_NAME = SCRIPT_WORKLOAD


@dataclass(frozen=True, eq=False, repr=False)
class ModuleWorkload(ModuleDefinition):
    """Satisfies `workloads.base.Workload`."""

    name: str
    summary: str
    presets: Mapping[str, ModuleSettings]

    def __repr__(self) -> str:
        return f"<Workload {self.name!r}: {self.summary}>"

    def settings(self, preset: str, overrides: Mapping[str, str]) -> ModuleSettings:
        """The settings of a preset, with some values replaced. Errors are as in `workloads.base.Workload`."""
        return from_preset(self.presets, preset, overrides)

    def prepare(self, settings: ModuleSettings, seed: int) -> FederatedTask:
        return cast("FederatedTask", self.create_task(settings, seed))

    def create_task(self, settings: ModuleSettings, seed: int) -> ModuleTask:
        """Make the task. This imports torch."""
        from workloads.torch_module.task import ModuleTask

        return ModuleTask(self, settings, seed)


def define_workload(
    model: nn.Module | Callable[..., nn.Module],
    clients: Any,
    test: Any,
    *,
    name: str = DEFAULT_NAME,
    summary: str = "",
    loss: Callable[[Tensor, Tensor], Tensor] | None = None,
    optimizer: str | Callable[..., Optimizer] = "adam",
    layout: InputLayout | None = None,
    module_steps: int = 0,
    output: Callable[[Any], Any] | None = None,
    collate: Callable[[list[Any]], Any] | None = None,
    step: Callable[..., Any] | None = None,
    metrics: Callable[[Any, Any], Mapping[str, Any]] | None = None,
    read: Callable[[Path], Any] | None = None,
    files: str = "images",
    **settings: object,
) -> ModuleWorkload:
    """Make a workload of a module and Datasets, for `neurofed.run` or for the entry point of a package.

    An example is a tuple whose last part is the target, or a dictionary with a column `label`. Its other parts are the
    arguments of the forward method. `(sequence, target, length)` works too. An IterableDataset does not.

    - Inputs become float32 without scaling. Tokens, lengths and masks stay integers.
    - A PIL image becomes (C, H, W) from 0 to 1. A note gives the divisor of images with more than 8 bits.
    - Datasets that number their classes differently are matched by `class_to_idx`, `classes` or a `ClassLabel`.
    - Shorter sequences are padded at their end with zeros, or with NaN for `Masked`. An argument `lengths` of the
      forward method gets the original lengths.
    - If the module needs a fixed batch size, pass it as `batch_size`. Repeated examples then fill the last batch.
    - A module with several inputs cannot use `replay` or `micro_batch`.

    Before each batch, each layer's `reset`, `reset_mem`, `reset_state` or `reset_states` is called. Only parameters and
    the floating-point buffers that training writes are averaged. A run reports an accuracy only if the loss treats each
    output as the score of one class. Two trial steps precede the run; in them, the `round` of a step's `context` is 0.

    Args:
        model: a torch module, which is copied now; or a function that makes it, which is called with the run's seed.
            Several machines need the function. Its argument `classes` gets the number of classes, and its arguments
            with a number or a text as their default become settings.
        clients: a Dataset for each client, as a list or as a partitioner of flwr-datasets; or one Dataset, which the
            setting `partition` divides; or a function that returns one of these. A tuple of arrays (X, y) is a Dataset.
        test: the Dataset on which each round's model is scored, or one for each client; or a function that returns it.
        name: the name in reports. In a package, it is the name of the entry point.
        summary: one line for the list of workloads.
        loss: the mean loss of a batch, from the module's output and the targets. By default it is the cross-entropy of
            the spike counts if neurons make the output, and otherwise of its mean over time. A note says which.
        optimizer: `adam`, `sgd`, or a function that makes an optimizer from a list of parameters.
        layout: what the forward method takes: `time-first` (T, B, ...), `batch-first` (B, ...), or one `step` in each
            call. By default it is found by trial.
        module_steps: the time steps that a batch-first module computes for each example. Only the modelled cost uses
            it; the inputs stay as they are. With 0 it is `steps`, or else the meter guesses it, and a note says so.
        output: chooses the output from what the forward method returns. By default it is the first. If it chooses a
            tuple, `loss` gets all of it.
        collate: makes a batch (inputs, targets) of a list of examples, as the `collate_fn` of a DataLoader does.
        step: `step(model, inputs, targets, optimizer)` trains on one batch, as the body of a torch loop does. It
            returns the loss, or a dictionary with `loss` and other numbers. An argument `context` gets `client`,
            `round` and `step`. It trains in fp32.
        metrics: `metrics(model, batches)` returns scores by name. It can iterate once over pairs (inputs, targets).
        read: reads a file as the input of an example. With it, workers can train on private folders (`--data`), and
            `neurofed predict` classifies files.
        files: what `read` reads: `images`, `clips` or `recordings`.
        settings: defaults of the training settings, such as `rounds`, `lr` and `batch_size`. `steps=N` repeats
            examples without time for N time steps. `last_sums=True` refits the last linear layer after training.

    Raises:
        ConfigError: naming the argument that is wrong.
    """
    require(callable(model), f"model: expected a torch module or a function, got {type(model).__name__}")
    functions = {"loss": loss, "output": output, "read": read, "collate": collate, "step": step, "metrics": metrics}
    for key, function in functions.items():
        require(function is None or callable(function), f"{key}: expected a function, got {function!r:.60}")
    require(
        type(module_steps) is int and module_steps >= 0,
        f"module_steps: expected a whole number of at least 0, got {module_steps!r}",
    )
    require(files in KINDS, f"files: expected one of {', '.join(KINDS)}, got {files!r}")
    if isinstance(optimizer, str):
        settings["optimizer"] = optimizer
    elif not callable(optimizer):
        raise ConfigError(
            f"optimizer: expected 'adam', 'sgd' or a function, got {type(optimizer).__name__}; each round needs a new "
            "optimizer: pass lambda parameters: torch.optim.AdamW(parameters, lr=1e-3)"
        )
    require(not (read and collate), "collate: cannot be used with read=, whose files are single inputs: remove one")
    if step:
        settings.setdefault("precision", "fp32")
    original = None
    if is_module(model):
        from neuro_engine.interop.module_copy import OriginalModule, copy_module

        module = cast("nn.Module", model)
        original, model = OriginalModule(module), copy_module(module)
        if any(hasattr(x, "grad_sample") for x in module.parameters()):  # Opacus would clip scaled gradients
            settings.setdefault("precision", "fp32")
    defaults = create_settings_class(model, Layout((files,)) if read else None)()
    presets = {"small": override(defaults, {key: format_setting(value) for key, value in settings.items()})}
    summary = summary or f"the module {getattr(model, '__name__', type(model).__name__)}"
    create_optimizer = None if isinstance(optimizer, str) else optimizer
    return ModuleWorkload(
        *(model, clients, test, loss, create_optimizer, layout, output, read, name, summary, presets),
        collate=collate,
        step=step,
        metrics=metrics,
        module_steps=module_steps,
        original=original,
    )
