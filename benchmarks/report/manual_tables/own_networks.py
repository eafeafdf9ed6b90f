"""The table on the speed of users' own networks."""

from __future__ import annotations

from benchmarks.report.manual_tables.grid import Benchmarks, ResultTable

_NETWORKS = {
    "feed_forward": "snnTorch: 700-256-20",
    "recurrent": "snnTorch: `RLeaky`",
    "synaptic": "snnTorch: `Synaptic`",
    "learned_beta": "snnTorch: learned betas",
    "skip_connection": "snnTorch: a skip connection and three surrogates",
    "membrane_output": "snnTorch: membranes as the output",
    "activity": "snnTorch: `Conv1d`",
    "hidden_states": "snnTorch: convolutions with pooled currents",
    "step_norm": "snnTorch: convolutions, with a batch norm and dropout in each step",
    "gesture": "SpikingJelly: convolutions for gestures",
    "sew_resnet": "SpikingJelly: SEW ResNet",
    "norse": "Norse: a recurrent cell",
    "sinabs": "Sinabs: convolutions, several spikes in a step",
    "by_hand": "hand-written: 700-256-20",
    "plif": "hand-written: learned leaks",
    "lsnn": "hand-written: recurrent, with adaptive thresholds",
    "learned_times": "hand-written: recurrent, with learned time constants",
    "spytorch": "hand-written: recurrent, in the style of SpyTorch",
    "stbp": "hand-written: convolutions in the style of STBP",
    "tet": "hand-written: convolutions in the style of TET",
}


def tabulate_own_networks(benchmarks: Benchmarks) -> ResultTable:
    """The speed of a round of `federate` over that of each loop."""
    lines = {}
    for variant, label in _NETWORKS.items():
        rows = benchmarks["own_networks"].select(part="speed", variant=variant)
        speeds = [rows.average(figure, "{:.1f}".format) for figure in ("over_hand", "over_compiled")]
        lines[label] = [rows.average("converted", lambda share: "yes" if share else "no"), *speeds]
    return ResultTable(["network", "converted", "over the plain loop", "over the compiled loop"], lines)
