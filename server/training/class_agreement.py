"""Makes sure that a class number means one class at all sites, if a run with `load=` only counts its classes.

Each site then numbers its classes in the order of their names. Before the first round, the aggregator compares the
digests of these lists. Later tasks carry the common digest, so a worker that joins late checks itself.

The digest is as private as the names, because a short list can be guessed from it. Even an answer to "is it this list?"
would let the aggregator try out names. So a worker that keeps its class names private takes no part in the comparison,
and its run must list the classes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace

from neurofed.errors import ConfigError
from neurofed.options.compatibility import protects_examples
from neurofed.transport.record_names import WITHHELD
from server.models.lineage import Lineage
from server.rounds.checkpoint import Checkpoint
from server.rounds.class_lists import collect_class_lists
from server.training.federation import Federation, read_origin
from server.training.preparation import PreparedRun
from workloads.data.private.class_names import are_class_numbers, parse_class_names

_ADVICE = "pass the names of all classes as classes=, in the order of the outputs"


def agree_on_classes(prepared: PreparedRun, federation: Federation, start: Checkpoint) -> Checkpoint:
    """The checkpoint with the sites' common digest, which the federation's tasks carry from now on.

    Raises:
        ConfigError: if the sites' classes differ, or a site must not tell its own.
    """
    if not _only_counts_classes(prepared) or prepared.services.only_finishes:
        return start
    origin = Lineage.read(prepared.run, start)
    if origin.class_digest is None:
        owners = collect_class_lists(federation.strategy.create_pool(federation.grid), federation.config)
    else:
        owners = {"the run's model": {origin.class_digest} - {""}}
    digest = find_common_digest({**owners, "the aggregator's folder": prepared.data.class_digests})
    if not (owners or digest):  # nobody has answered, so a resumed run asks again
        return start
    agreed = replace(start, state={**start.state, **replace(origin, class_digest=digest).state})
    config = read_origin(prepared.run, agreed).task_config(prepared.run, prepared.services.begun_unix_s)
    federation.config.update(config)
    return agreed


def _only_counts_classes(prepared: PreparedRun) -> bool:
    traits = prepared.inputs.traits
    if not (prepared.run.data and traits.takes and traits.takes.loader) or protects_examples(prepared.run):
        return False
    names = parse_class_names(traits.classes or "")
    return bool(names) and are_class_numbers(names)


def find_common_digest(owners: Mapping[str, Collection[str]]) -> str:
    """The one digest that these owners have; empty if they have none. Raises `ConfigError` for anything else."""
    first_owners: dict[str, str] = {}
    for owner in sorted(owners):
        for digest in owners[owner]:
            first_owners.setdefault(digest, owner)
    if WITHHELD in first_owners:
        raise ConfigError(
            f"the class names of {first_owners[WITHHELD]} cannot be compared with those of other sites, because its "
            f"--data-tells keeps them private: {_ADVICE}"
        )
    if len(first_owners) > 1:
        first, second, *_ = first_owners.values()
        sites = f"the classes within {first}" if first == second else f"the classes of {first} and {second}"
        raise ConfigError(f"{sites} differ, so one number would mean two classes: {_ADVICE}")
    return next(iter(first_owners), "")
