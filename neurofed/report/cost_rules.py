"""The cost rules behind a run's energies, and the warning if compared energies follow different ones."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from neurofed.events.summary import one_line
from neurofed.events.upgrades import find_version
from neurofed.options.cost_rule import CostRule, find_cost_rule
from neurofed.v1.monitor_pb2 import Snapshot


def list_cost_rules(snapshot: Snapshot) -> list[str]:
    """The rules of the costs that the workers have reported."""
    if not snapshot.spec.trace:
        return []
    run_rule = CostRule.from_version(find_version(snapshot))
    rules = {
        find_cost_rule(run_rule, rule, snapshot.spec.chip or worker.chip).value
        for worker in snapshot.workers
        for rule in worker.cost_rules
    }
    return sorted(rules) or [find_cost_rule(run_rule, run_rule, snapshot.spec.chip).value]


def describe_different_rules(rules_by_run: Mapping[str, Sequence[str]]) -> str:
    """A warning that names the runs with the earlier rule; empty if all energies follow one rule."""
    if len({rule for rules in rules_by_run.values() for rule in rules}) < 2:
        return ""
    earlier = [
        one_line(name) if len(rules) == 1 else f"{one_line(name)} (in part)"
        for name, rules in rules_by_run.items()
        if CostRule.V0_7 in rules
    ]
    return (
        f"The modelled costs come from different rules. In {', '.join(earlier)}, training streamed all activations "
        "through DRAM, as version 0.7 and the paper's chips do. In the other runs, activations could stay on the "
        "chip, so a lower energy or chip time may be no saving."
    )
