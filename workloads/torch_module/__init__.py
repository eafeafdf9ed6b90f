"""A workload made of a torch module and Datasets: `neurofed.define_workload`. This module does not import torch."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from neurofed.errors import ConfigError
from workloads.data.private.listing import WHOLE_FOLDER
from workloads.own_data import KINDS, Layout
from workloads.prediction.endings import is_ending
from workloads.registry import OWN, SCRIPT_WORKLOAD
from workloads.settings import from_preset, override, require
from workloads.torch_module.conflicts import CONFLICTS
from workloads.torch_module.definition import ModuleDefinition
from workloads.torch_module.settings import (
    ModuleSettings,
    create_settings_class,
    format_setting,
    is_module,
    list_model_settings,
)
from workloads.torch_module.site_loader import SiteLoader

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
    conflicts = CONFLICTS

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
    clients: Any = None,
    test: Any = None,
    *,
    load: Callable[[Path], Any] | None = None,
    input_shape: Sequence[int] | None = None,
    name: str = DEFAULT_NAME,
    summary: str = "",
    loss: Callable[[Tensor, Tensor], Tensor] | None = None,
    optimizer: str | Callable[..., Optimizer] = "adam",
    layout: InputLayout | None = None,
    module_steps: int = 0,
    output: Callable[[Any], Any] | None = None,
    collate: Callable[[list[Any]], Any] | None = None,
    step: Callable[..., Any] | None = None,
    train: Callable[..., Any] | None = None,
    local: Sequence[str | type] = (),
    strategy: object = None,
    metrics: Callable[[Any, Any], Mapping[str, Any]] | None = None,
    read: Callable[[Path], Any] | None = None,
    files: str | Sequence[str] = "images",
    **settings: object,
) -> ModuleWorkload:
    """Make a workload of a module and Datasets, for `neurofed.run` or for the entry point of a package.

    An example is a tuple whose last part is the target, or a dictionary with a column `label`. Its other parts are the
    arguments of the forward method. `(sequence, target, length)` works too. An IterableDataset does not.

    - Inputs become float32 without scaling. Tokens, lengths and masks stay integers.
    - A PIL image becomes (C, H, W) from 0 to 1. A note gives the divisor of images with more than 8 bits.
    - A label is a class number, also as a float or in a column, a one-hot vector, or a text that `classes` lists.
    - All examples are checked before they train. Test examples that are training examples too are not scored.
    - Datasets that number their classes differently are matched by `class_to_idx`, `classes` or a `ClassLabel`.
      If that is not possible, they are refused.
    - Shorter sequences are padded at their end with zeros, or with NaN for `Masked`. An argument `lengths` of the
      forward method gets the original lengths.
    - If the module needs a fixed batch size, pass it as `batch_size`. Repeated examples then fill the last batch.
    - A module with several inputs cannot use `replay` or `micro_batch`.

    Before each batch, each layer's `reset`, `reset_mem`, `reset_state` or `reset_states` is called. Only parameters and
    the floating-point buffers that training writes are averaged. A run reports an accuracy only if the loss treats each
    output as the score of one class. The scores read the time steps as the loss does: as their sum or mean, their
    maximum, or the last one. Some trial steps precede the run; in them, the `round` of a `context` is 0.

    Args:
        model: a torch module, which is copied now; or a function that makes it, which is called with the run's seed.
            Several machines need the function. Its argument `classes` gets the number of classes, and its arguments
            with a number or a text as their default become settings.
        clients: a Dataset for each client, as a list or as a partitioner of flwr-datasets; or one Dataset, which the
            setting `partition` divides; or a function that returns one of these. A tuple (X, y) is a Dataset.
            All machines must get the same data; for each site's own, use `load`.
        test: the Dataset on which each round's model is scored, or one for each client; or a function that returns it.
            With `--data`, it serves only to try and calibrate the module.
        load: `load(folder)` makes a Dataset of a worker's local folder, for runs with `--data`. A tenth of it is held
            out; return a pair (train, test) to choose. It needs neither `clients` nor `test`.
        input_shape: of one example, if there is no `test`. Each site's examples are compared with it.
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
            tuple, `loss` gets all of it, and its first tensor has the scores.
        collate: makes a batch (inputs, targets) of a list of examples, as the `collate_fn` of a DataLoader does.
        step: `step(model, inputs, targets, optimizer)` trains on one batch, as the body of a torch loop does. It
            returns the loss, or a dictionary with `loss` and other numbers. An argument `context` gets `client`,
            `round` and `step`. It trains in fp32.
        train: `train(model, batches, optimizer, context)` owns a client's round, in place of `step`. It can loop over
            the pairs (inputs, targets) repeatedly, and may return numbers by name. `context` has `client`, `round`,
            `global_model`, `label_counts`, `state`, and `log(loss=...)`, which reports a batch. It trains in fp32.
        local: the layers that stay on their client, by class or by name, as `[nn.BatchNorm2d]` in FedBN.
        strategy: an object with a method `aggregate(model, updates)` or `select_clients(clients, round)` or both, or a
            strategy of `flwr.serverapp.strategy`. It replaces `fedavg`, unless the setting `own_strategy` is false.
        metrics: `metrics(model, batches)` returns scores by name. It can iterate once over pairs (inputs, targets).
        read: reads a file as the input of an example. With it, workers can train on local folders (`--data`), and
            the model classifies files. With `load`, it serves only predictions. Without it, these take `.npy` files.
        files: what `read` reads: `images`, `clips` or `recordings`. With `load`, it can be endings, such as `.wav`.
        settings: defaults of the training settings, such as `rounds`, `lr` and `batch_size`. `steps=N` repeats
            examples without time for N time steps. `last_sums=True` refits the last linear layer after training.
            `classes` is the number of classes, or their names.

    Raises:
        ConfigError: naming the argument that is wrong.
    """
    require(callable(model), f"model: expected a torch module or a function, got {type(model).__name__}")
    new: dict[str, Any] = {
        "load": load,
        "input_shape": input_shape,
        "train": train,
        "local": local,
        "strategy": strategy,
    }
    for key in new.keys() & list_model_settings(model).keys():
        if type(new[key]) in (bool, int, float, str):  # up to version 0.8, a model's setting could have this name
            settings[key], new[key] = new[key], None
    functions = {"loss": loss, "output": output, "read": read, "collate": collate, "step": step, "metrics": metrics}
    functions |= {"load": new["load"], "train": new["train"]}
    load, train, strategy = new["load"], new["train"], new["strategy"]
    input_shape = _check_sites(load, new["input_shape"], clients, test)
    local = _check_local(new["local"] or ())
    require(not (step and train), "train: replaces step=, so remove one")
    require(not isinstance(strategy, str), f"strategy: expected an object, got {strategy!r}: a run chooses a name")
    for key, function in functions.items():
        require(function is None or callable(function), f"{key}: expected a function, got {function!r:.60}")
    require(
        type(module_steps) is int and module_steps >= 0,
        f"module_steps: expected a whole number of at least 0, got {module_steps!r}",
    )
    kind = files if isinstance(files, str) and files in KINDS else ""
    kind_or_endings = kind or _check_endings(files, is_allowed=bool(load and read))
    if isinstance(optimizer, str):
        settings["optimizer"] = optimizer
    elif not callable(optimizer):
        raise ConfigError(
            f"optimizer: expected 'adam', 'sgd' or a function, got {type(optimizer).__name__}; each round needs a new "
            "optimizer: pass lambda parameters: torch.optim.AdamW(parameters, lr=1e-3)"
        )
    require(not (read and collate), "collate: cannot be used with read=, whose files are single inputs: remove one")
    if load and clients is None:
        settings.setdefault("data", OWN)
    if step or train:
        settings.setdefault("precision", "fp32")
    settings.setdefault("force_conversion", False)
    original = None
    if is_module(model):
        from neuro_engine.interop.module_copy import OriginalModule, copy_module

        module = cast("nn.Module", model)
        original, model = OriginalModule(module), copy_module(module)
        if any(hasattr(x, "grad_sample") for x in module.parameters()):  # Opacus would clip scaled gradients
            settings.setdefault("precision", "fp32")
    traits = {
        "takes": _describe_folders(SiteLoader(lambda: workload)) if load else Layout((kind,)) if read else None,
        "has_own_optimizer": not isinstance(optimizer, str),
        "has_own_round": bool(train),
        "has_local_layers": bool(local),
    }
    defaults = create_settings_class(model, traits, has_strategy=strategy is not None)()
    presets = {"small": override(defaults, {key: format_setting(key, value) for key, value in settings.items()})}
    summary = summary or f"the module {getattr(model, '__name__', type(model).__name__)}"
    create_optimizer = None if isinstance(optimizer, str) else optimizer
    workload: ModuleWorkload = ModuleWorkload(
        *(model, clients, test, loss, create_optimizer, layout, output, read, name, summary, presets),
        collate=collate,
        step=step,
        train=train,
        local=tuple(local),
        strategy=strategy,
        load=load,
        input_shape=input_shape,
        files=kind_or_endings,
        metrics=metrics,
        module_steps=module_steps,
        original=original,
    )
    return workload


def _check_sites(load: object, input_shape: Any, clients: Any, test: Any) -> tuple[int, ...] | None:
    """Check the arguments that say where the data are. Returns `input_shape`."""
    require(clients is not None or load is not None, "clients: expected Datasets, or load= for each site's own")
    if input_shape is None:
        require(test is not None or clients is None, "test: expected the Dataset on which each model is scored")
        require(test is not None, "input_shape: is missing: pass the shape of one example, or some examples as test=")
        return None
    require(clients is None and test is None, "input_shape: has no effect with clients= or test=: remove it")
    is_shape = isinstance(input_shape, Sequence) and all(type(size) is int and size > 0 for size in input_shape)
    require(is_shape, f"input_shape: expected the sizes of one example, such as (25, 700), got {input_shape!r:.60}")
    return tuple(input_shape)


def _check_endings(files: Any, *, is_allowed: bool) -> frozenset[str]:
    """The endings in the argument `files`, in lower case."""
    endings = frozenset(str(one).lower() for one in (files if isinstance(files, list | tuple | set) else [files]))
    require(
        bool(endings) and all(map(is_ending, endings)),
        f"files: expected one of {', '.join(KINDS)}, or endings such as '.wav', got {files!r:.60}",
    )
    require(is_allowed, "files: endings need read= for the predictions, and load= for the training: pass both")
    return endings


def _check_local(local: Any) -> tuple[str | type, ...]:
    entries = tuple(local) if isinstance(local, list | tuple | set) else (local,)
    require(
        all(isinstance(entry, str | type) for entry in entries),
        f"local: expected names or classes of layers, such as [nn.BatchNorm2d], got {local!r:.60}",
    )
    return entries


def _describe_folders(loader: SiteLoader) -> property:
    """The trait `takes` of settings whose workload has `load`."""

    def describe(settings: ModuleSettings) -> Layout:
        return Layout((WHOLE_FOLDER,), by_class=False, loader=replace(loader, classes=settings.classes))

    return property(describe)
