"""`neurofed.federate`: train a torch module on the Datasets of several clients."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from neurofed.errors import ConfigError, UnknownNameError
from neurofed.system.siblings import SIBLING_PACKAGES, import_siblings

import_siblings(*SIBLING_PACKAGES)

from workloads.torch_module import define_workload  # noqa: E402 (the user may have a workloads.py)
from workloads.torch_module.settings import format_setting  # noqa: E402

if TYPE_CHECKING:
    from torch import nn

    from neurofed.api.stored import Run
    from workloads.torch_module import ModuleWorkload

__all__ = ["define_workload", "federate"]


def federate(model: nn.Module | Callable[..., nn.Module], clients: Any, test: Any, **options: Any) -> Run:
    """Train a copy of a module in a federation, in this process or on a Ray cluster.

        run = neurofed.federate(net, clients=[data_a, data_b], test=test, rounds=10)
        run.load_into(net)

    It is `neurofed.run(neurofed.define_workload(...))`. The module changes only with `Run.load_into`.

    In the functions that you pass, the module stands for the copy that trains, so a loss can use its weights. With one
    test set for each client, scores are weighted means, and `clients/N/accuracy` is that of client N.

    One of Flower's strategies gets replies with `num-examples`, `train_loss`, `steps`, the cost and `partition-id`. An
    `lr` that it changes replaces the run's schedule. The results of its evaluation are the metrics `strategy/NAME`.

    Args:
        model: a torch module, or a function that makes one. Notes say where it trains otherwise than in a plain loop.
        clients: a Dataset of torch, Tonic or flwr-datasets for each client, or arrays (X, y); or one, which is divided
            among `workers`.
        test: the Dataset on which each round's model is scored, or one for each client.
        options: the other arguments of `define_workload`, such as `loss`, `train` and `local`; training settings, such
            as `lr`, `batch_size` and `steps`; and the options of `run`, such as `rounds`, `strategy`, `per_round`,
            `client_dropout`, `baselines` and `ray`.

    Returns:
        The run at its end.

    Raises:
        ConfigError: naming the argument that is wrong; nothing was trained.
        RunError: if the run failed.
    """
    from neurofed.api.training import run  # an entry point's module needs only `define_workload`

    workload = define_workload(model, clients, test, **pop_definition(options))
    return run(workload, **to_run_arguments(workload, options, "federate"))


def pop_definition(options: dict[str, Any]) -> dict[str, Any]:
    """Take those options of `federate` that go to `define_workload`."""
    arguments = _list_keywords(define_workload)
    arguments.remove("strategy")  # the run takes the object itself, and not a copy
    if isinstance(options.get("optimizer"), str):  # a setting, which the run records
        arguments.remove("optimizer")
    return _pop_all(options, arguments)


def to_run_arguments(workload: ModuleWorkload, options: dict[str, Any], caller: str) -> dict[str, Any]:
    """The other options of `federate` as arguments of `run`. A `ConfigError` names a wrong one, and the `caller`."""
    from neurofed.api.options import MoreOptions
    from neurofed.api.suggestions import suggest_argument
    from neurofed.api.training import run

    options, run_options = dict(options), [*_list_keywords(run), *MoreOptions.__annotations__]
    names = [field.name for field in dataclasses.fields(workload.presets["small"]) if field.name != "per_round"]
    # A model's function keeps its own argument of such a name, as for a population code
    of_model = {"client_dropout", "deadline_s", "population", "ray", "score_every"}.intersection(names)
    chosen = _pop_all(options, [name for name in run_options if name not in of_model])
    settings = {f"workload.{name}": format_setting(name, value) for name, value in _pop_all(options, names).items()}
    for name, value in options.items():
        advice = suggest_argument(name, value, [*_list_keywords(define_workload), *run_options, *names])
        raise UnknownNameError(f"{caller} has no option {name!r}: {advice}")
    given = chosen.pop("settings", None) or {}
    if repeated := settings.keys() & given:
        raise ConfigError(f"{min(repeated)} is given twice, as an argument and in settings: remove one")
    return {"settings": {**given, **settings} if isinstance(given, dict) else given, **chosen}


def _list_keywords(function: Callable[..., object]) -> list[str]:
    parameters = inspect.signature(function).parameters.values()
    return [parameter.name for parameter in parameters if parameter.kind is parameter.KEYWORD_ONLY]


def _pop_all(options: dict[str, Any], names: list[str]) -> dict[str, Any]:
    return {name: options.pop(name) for name in names if name in options}
