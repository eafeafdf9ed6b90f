"""The base class of tasks, and the adapter for tasks that only have the methods of `workloads.base.FederatedTask`.

Workers and the aggregator call `as_task` on what a workload prepares, and then use only `BaseTask`. A task on a
`Dataset` derives from a class of `workloads.dataset_task`, which leaves less to write.
"""

from workloads.task.adapter import as_task
from workloads.task.base import (
    AnyTask,
    BaseTask,
    EnlargeFile,
    FileUpscaler,
    M,
    S,
    Upscaler,
    adapt_upscale,
    evaluation_mode,
)
from workloads.task.private_head import PrivateHeadMethod
from workloads.task.round import LocalTraining, Loss, RoundContext
from workloads.task.sums import SumsMethod, SumsValidation, ValidationQuery

__all__ = [
    "AnyTask",
    "BaseTask",
    "EnlargeFile",
    "FileUpscaler",
    "LocalTraining",
    "Loss",
    "M",
    "PrivateHeadMethod",
    "RoundContext",
    "S",
    "SumsMethod",
    "SumsValidation",
    "Upscaler",
    "ValidationQuery",
    "adapt_upscale",
    "as_task",
    "evaluation_mode",
]
