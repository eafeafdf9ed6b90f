"""Which version of NeuroFed has trained which rounds of a run."""

from __future__ import annotations

import math

from neurofed.events.summary import one_line
from neurofed.options.cost_rule import CostRule
from neurofed.v1.monitor_pb2 import RunUpgraded, Snapshot


def find_version(snapshot: Snapshot, round_number: float = math.inf) -> str:
    """The version whose rules a round has followed; by default that of the newest round."""
    later = (upgrade.to_version for upgrade in reversed(snapshot.upgrades) if upgrade.first_round <= round_number)
    return next(later, snapshot.version)


def describe_upgrade(upgrade: RunUpgraded) -> str:
    """One line for the log and the report."""
    before, after = (version.partition("+")[0] for version in (upgrade.from_version, upgrade.to_version))
    text = f"from round {upgrade.first_round} on, the run follows the rules of NeuroFed {after}, and not of {before}"
    if CostRule.from_version(before) is not CostRule.from_version(after):
        text += ": activations may stay on the chip, so a lower modelled cost of these rounds need not be a saving"
    return one_line(text)


def describe_changed_examples(first_round: int) -> str:
    """One line for the log and the report. Only a worker's own log names the examples."""
    return (
        f"from round {first_round} on, the local examples differ from those before the upgrade, so the workers' scores "
        "before and after are not comparable: the workers' logs say what has changed"
    )
