"""The training settings that workloads share, the parser of all settings, and the folder with a workload's data."""

from __future__ import annotations

import math
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal, TypeAlias

from neurofed.errors import ConfigError
from neurofed.options.settings import NeverOpened, P, Range, S, from_preset, override, parse, require
from neurofed.options.spec import MAX_WORKERS
from neurofed.storage.folders import expand_home
from workloads.class_sizes import EVEN, parse_class_sizes

__all__ = [
    "ClassificationSettings",
    "Count",
    "DatasetSettings",
    "NonNegative",
    "P",
    "PlainText",
    "Range",
    "S",
    "TrainSettings",
    "data_folder",
    "from_preset",
    "override",
    "parse",
    "require",
]

Count: TypeAlias = Annotated[int, Range(1)]
Rounds: TypeAlias = Annotated[int, Range(1, 2**31 - 1)]
Epochs: TypeAlias = Annotated[int, Range(1, 1_000_000)]
NonNegative: TypeAlias = Annotated[float, Range(0.0)]
PlainText: TypeAlias = Annotated[str, NeverOpened()]
"""A text that is no path, URL or module's name. Other texts of a run need the consent of each worker's owner."""
_DROP_FACTOR = 5
_COSINE_FLOOR = 0.1


@dataclass(frozen=True, kw_only=True)
class TrainSettings:
    """How workers train. A workload's settings derive from this class, and may give fields other defaults."""

    rounds: Rounds = 10
    """Number of federated rounds, unless the run sets another."""
    local_epochs: Epochs = 1
    """Number of epochs that a worker trains in each round."""
    batch_size: Count = 20
    """Number of examples in a training batch."""
    optimizer: Literal["adam", "sgd"] = "adam"
    """Adam, or stochastic gradient descent with momentum. It is new in each round."""
    momentum: Annotated[float, Range(0.0, 1.0)] = 0.9
    """Momentum of the optimizer `sgd`."""
    weight_decay: NonNegative = 0.0
    """Weight decay of all trained parameters: decoupled for `adam` (AdamW), an L2 term in the gradient for `sgd`."""
    lr: NonNegative = 1e-3
    """Learning rate in the first round."""
    lr_schedule: Literal["constant", "cosine"] = "constant"
    """With `cosine`, the learning rate falls to a tenth in the run's last round."""
    lr_drops: PlainText = ""
    """Rounds after which the learning rate is divided by 5, separated by commas, such as `40,60`."""
    lr_half_rounds: Annotated[int, Range(0)] = 0
    """Half-life of the learning rate in rounds; 0 means no decay."""
    precision: Literal["fp16", "fp16-stochastic", "fp32", "bf16"] = "fp16"
    """Number format of the chip's engines. `fp16` is that of the chip. The host always uses fp32."""
    clients: Annotated[int, Range(0, MAX_WORKERS)] = 0
    """Number of clients in `neurofed simulate`, unless the command sets another. 0 is that of `--workers`."""
    per_round: Annotated[int, Range(0, MAX_WORKERS)] = 0
    """Number of these clients that are selected in each round. 0 means all."""

    def __post_init__(self) -> None:
        self._drop_rounds()

    @property
    def unused_settings(self) -> dict[str, str]:
        """The settings that others leave without effect, each with the condition."""
        return {} if self.optimizer == "sgd" else {"momentum": "without workload.optimizer=sgd"}

    def lr_in_round(self, round_number: int) -> float:
        """The learning rate of a round, from 1. The three schedules multiply."""
        lr: float = self.lr / _DROP_FACTOR ** sum(round_number > drop for drop in self._drop_rounds())
        if self.lr_half_rounds:
            lr *= 0.5 ** ((round_number - 1) / self.lr_half_rounds)
        if self.lr_schedule == "cosine":
            progress = min(1.0, (round_number - 1) / max(1, self.rounds - 1))
            lr *= _COSINE_FLOOR + (1 - _COSINE_FLOOR) / 2 * (1 + math.cos(math.pi * progress))
        return lr

    def _drop_rounds(self) -> list[int]:
        try:
            return [int(text) for text in self.lr_drops.split(",")] if self.lr_drops else []
        except ValueError:
            raise ConfigError(f"setting 'lr_drops': expected rounds such as 40,60, got {self.lr_drops!r}") from None


@dataclass(frozen=True, kw_only=True)
class DatasetSettings(TrainSettings):
    """The settings of a `workloads.dataset_task.DatasetTask`."""

    augment: bool = True
    """Whether each epoch varies the examples at random."""
    partition: PlainText = "iid"
    """How generated or shared data are divided among the workers. A subclass lists the choices."""
    alpha: Annotated[float, Range(1e-3)] = 0.3
    """Concentration of the partition `dirichlet`. With a small value, each worker has few classes."""
    min_partition_size: Annotated[int, Range(0, 1_000_000)] = 0
    """Least number of examples of a worker in the partition `dirichlet`. A new run replaces 0 with 2."""
    classes_per_worker: Annotated[int, Range(1, 10_000)] = 2
    """Approximate number of classes of each worker in the partition `classes`."""
    measure_norms: bool = False
    """Whether a worker that has taken few steps in a round measures its batch norms again, with its final weights."""

    @property
    def unused_settings(self) -> dict[str, str]:
        """Also the parameters of the partitions that are not chosen."""
        needs = {"alpha": "dirichlet", "min_partition_size": "dirichlet", "classes_per_worker": "classes"}
        others = {key: f"without workload.partition={name}" for key, name in needs.items() if name != self.partition}
        return super().unused_settings | others


@dataclass(frozen=True, kw_only=True)
class ClassificationSettings(DatasetSettings):
    """The settings of a `workloads.dataset_task.ClassificationTask`."""

    partition: Literal["iid", "dirichlet", "classes", "group"] = "iid"
    """How generated or shared data are divided among the workers. `group` keeps a camera, scene or session together."""
    micro_batch: Annotated[int, Range(0)] = 0
    """Number of examples of a batch that are in memory at once; 0 means all. Batch norms see only these."""
    balance_classes: bool = False
    """Whether each worker adjusts its loss to its own class counts. Without it, `class_sizes` balances the classes."""
    class_sizes: PlainText = ""
    """Relative sizes of all workers' classes, such as `180,9`, or `even` for no balancing. If empty, a refit counts."""

    def __post_init__(self) -> None:
        super().__post_init__()
        parse_class_sizes(self.class_sizes)
        require(
            not (self.balance_classes and self.class_sizes),
            "setting 'class_sizes' has no effect with workload.balance_classes=true: remove one of them",
        )

    @property
    def balances_head(self) -> bool | None:
        """Whether a head refit treats all classes as equally frequent. None leaves that to its totals."""
        if self.class_sizes == EVEN:
            return False
        return self.balance_classes or None


def data_folder(folder: str, data: str, *, used: bool = True) -> Path:
    """Check the folder from which a workload reads its data.

    Args:
        folder: the setting `folder`. `~` is the home folder.
        data: the setting `data`, for error messages.
        used: whether these data come from a folder.

    Raises:
        ConfigError: if the folder does not exist, or a folder is given although these data do not use one.
    """
    path = expand_home(folder)
    require(
        used or not folder,
        f"setting 'folder': data {data!r} does not use a folder, got {folder!r}: remove it, or set workload.data too",
    )
    require(
        not used or (folder != "" and path.is_dir()),
        f"setting 'folder': data {data!r} needs an existing folder, got {folder!r}: set workload.folder, "
        "or use the workers' local folders with --data",
    )
    return path
