"""The stages of training: which parts of the model each round trains.

| stage | trains | loss |
|---|---|---|
| SPATIAL | backbones, connection heads, class-activation maps | loss_c + loss_s |
| TEMPORAL | temporal heads | loss_t |
| JOINT | each stream as a whole | loss_c + loss_s + loss_t |
| COLLABORATION | co-attention and fusion weights; the streams do not change | loss of the collaboration |
| TOGETHER | everything | all of them |

A part that is not trained gets no gradient. So the optimizer does not change it, and the core group does no BP and WG
for it. Updates still contain the part, so an aggregation rule with momentum keeps changing it for some rounds.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum

import torch

from workloads.tclsta.settings import Settings


class Stage(Enum):
    """The part of the model that a round trains."""

    SPATIAL = "spatial"
    TEMPORAL = "temporal"
    JOINT = "joint"
    COLLABORATION = "collaboration"
    TOGETHER = "together"

    @property
    def trains_backbones(self) -> bool:
        """Whether backbones, connection heads and class-activation maps are trained."""
        return self in (Stage.SPATIAL, Stage.JOINT, Stage.TOGETHER)

    @property
    def trains_temporal(self) -> bool:
        """Whether temporal heads are trained."""
        return self in (Stage.TEMPORAL, Stage.JOINT, Stage.TOGETHER)

    @property
    def trains_collaboration(self) -> bool:
        """Whether co-attention and fusion weights are trained."""
        return self in (Stage.COLLABORATION, Stage.TOGETHER)


def stage_in_round(settings: Settings, round_number: int) -> Stage:
    """The stage of a federated round. It depends only on the round's number.

    So all workers agree on it, and a resumed run continues in the right stage.

    Args:
        settings: the number of rounds of each stage. With `collaboration` "fixed", the fourth stage has nothing to
            train, so the third stage continues to the end.
        round_number: number of the round, from 1.
    """
    if settings.schedule == "together":
        return Stage.TOGETHER
    last = Stage.JOINT if settings.collaboration == "fixed" else Stage.COLLABORATION
    end = 0
    for stage, rounds in (
        (Stage.SPATIAL, settings.spatial_rounds),
        (Stage.TEMPORAL, settings.temporal_rounds),
        (Stage.JOINT, settings.joint_rounds),
    ):
        end += rounds
        if round_number <= end:
            return stage
    return last


@dataclass(slots=True)
class StageClock:
    """What a model has to know about the current round. The task's `begin_round` sets it."""

    stage: Stage = Stage.TOGETHER
    """The part of the model that is trained."""
    noise: torch.Generator = field(default_factory=torch.Generator)
    """Random generator for dropout. It is seeded for each round, so that repeating a round gives the same bits."""
