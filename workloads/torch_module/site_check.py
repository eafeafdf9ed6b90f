"""Tries the folders of sites on this machine, for `neurofed data check` and before a local run."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from neurofed.errors import ConfigError, ExampleError
from neurofed.system.exits import fail_on_exit
from workloads.notices import collect_warnings
from workloads.own_data import parse_class_names
from workloads.torch_module.site_data import load_folder
from workloads.torch_module.task import ModuleTask


class CheckedSite(NamedTuple):
    """A folder on which a run can train: its numbers of examples, and what its owner should know."""

    folder: Path
    training: int
    held_out: int
    warnings: Sequence[str]


def check_sites(
    task: Any, folders: Sequence[Path], *, tries_training: bool = False, replays: bool = False
) -> list[CheckedSite]:
    """Load each folder as its worker would, and check its examples.

    Args:
        task: of a workload with `load`.
        folders: one for each site.
        tries_training: whether the user's loss or loop also runs on some examples of each site.
        replays: whether the run has `--replay`.

    Raises:
        ConfigError: for what a run would refuse.
    """
    assert isinstance(task, ModuleTask)
    sites, class_lists = [], dict[str, str]()
    for folder in folders:
        try:
            with collect_warnings() as warnings, fail_on_exit():
                loaded = load_folder(task.workload, folder, parse_class_names(task.settings.classes), None)
                own = loaded.to_own_data(folder)
                if not own.train:
                    raise ExampleError("all examples are held out, so none would train: add more")
                task.use_own_data(own)
                if replays:
                    task.check_replay()
                if tries_training:
                    task.try_training()
        except ExampleError as error:
            raise ConfigError(f"{folder}: {error}") from error
        sites.append(CheckedSite(folder, len(own.train), len(own.test), warnings))
        if own.class_digest:
            class_lists.setdefault(own.class_digest, f"{folder} has {', '.join(loaded.unmatched_classes):.80}")
    if len(class_lists) > 1:
        first, second, *_ = class_lists.values()
        raise ConfigError(f"the sites' classes differ: pass the names of all as classes= ({first}, but {second})")
    return sites
