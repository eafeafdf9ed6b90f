"""Checks a new run, and decides all that must not change while it trains."""

from __future__ import annotations

from pathlib import Path

from neurofed.options import spec
from neurofed.options.compatibility import RunSetup
from neurofed.revision import commit, version
from neurofed.v1.control_pb2 import RunSpec
from neurofed.v1.monitor_pb2 import RunSubmitted
from server.models.initial import check_initial, import_initial
from server.runs import validation
from server.runs.workload_code import describe_run_code
from workloads import registry


def prepare_submission(run: RunSpec, runs: Path, setup: RunSetup, *, is_local: bool = False) -> RunSubmitted:
    """The first event of a run, still without its name.

    Args:
        run: what to train. It gets its strategy, its number of rounds and all settings of its workload.
        runs: the folder of runs.
        setup: the engine, and whether it has test data.
        is_local: whether a user of this machine starts the run, so that `initial` may be the path of a file.

    Raises:
        ConfigError: if a name or a setting is unknown, or a value is wrong.
    """
    validation.choose_strategy(run)
    settings = validation.check(run, setup=setup)
    default_rounds = spec.has_default_rounds(run)
    run.rounds = run.rounds or settings.rounds
    registry.set_min_partition_size(run, settings)
    if is_local:
        import_initial(runs, run)
    check_initial(runs, run, run.rounds)
    registry.store_settings(run, registry.resolve_settings(run))  # with what the steps above have added
    code = describe_run_code(run)
    return RunSubmitted(spec=run, version=version(), commit=commit(), default_rounds=default_rounds, code=code)
