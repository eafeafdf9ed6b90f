"""The tables of the chapter "Speed"."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.derived_rows import average
from benchmarks.report.result_table import Rows, Table, format_hundredths, format_whole


def _sort_by_net(rows: Rows) -> Rows:
    return sorted(rows, key=lambda row: (row["processor"], row["net"], row["size"]))


TABLES: Final[Mapping[str, Sequence[Table]]] = {
    "train_step": (
        Table(
            "CPU time of a training step, ms: median (quartiles)",
            "measured",
            ("contestant",),
            {"cpu_ms": ""},
            "net",
            spread=("cpu_ms_lower_quartile", "cpu_ms_upper_quartile"),
            show=format_whole,
            drawn=True,
        ),
        Table(
            "Speed of NeuroFed, higher is faster",
            "measured",
            ("net",),
            {
                "over_twin": "relative to the fastest plain torch",
                "over_peer": "relative to the fastest of all others",
                "of_peak": "share of the peak",
            },
            show=format_hundredths,
        ),
    ),
    "preset_step": (
        Table(
            "Speed of a training step relative to the strongest peer, higher is faster: median",
            "measured",
            ("processor", "net", "size"),
            {"our_speed": ""},
            "build",
            only={"is_strongest": True},
            show=format_hundredths,
            derive=_sort_by_net,
        ),
        Table(
            "CPU time of a step at the preset's size, ms: median",
            "measured",
            ("processor", "build", "net"),
            {"cpu_ms": ""},
            "contestant",
            only={"size": "preset's size"},
        ),
        Table(
            "Quality of the peer in bfloat16, compared with float32",
            "measured",
            ("processor", "net"),
            {"loss_error": "relative error of the loss", "gradient_cosine": "cosine of the gradients"},
            only={"size": "preset's size", "contestant": "torch, bfloat16"},
        ),
        Table(
            "Shares of our step's CPU time",
            "measured",
            ("processor", "build", "net"),
            {"kernels_share": "kernels", "update_share": "optimizer", "other_share": "loss, autograd and Python"},
            only={"size": "preset's size"},
            show=format_hundredths,
        ),
        Table(
            "Speed-up of two threads over one",
            "measured",
            ("processor", "net"),
            {"two_threads_speed": "our step", "two_threads_control": "matrix products"},
        ),
    ),
    "binary_step": (
        Table(
            "CPU time of a step, compared with SpikingJelly with compiled neurons: median",
            "measured",
            ("net",),
            {"our_ms": "NeuroFed, ms", "peer_ms": "SpikingJelly, ms", "over_peer": "our relative speed"},
        ),
        Table(
            "Share of the core's peak that each engine reaches, and share of the step outside the kernels",
            "measured",
            ("net",),
            {"fp_of_peak": "FP", "bp_of_peak": "BP", "wg_of_peak": "WG", "outside_kernels": "outside"},
            show=format_hundredths,
        ),
        Table(
            "CPU time of a simulation of tiny clients until its first round has ended, s",
            "measured",
            ("clients",),
            {"few_s": "these clients", "many_s": "ten times as many"},
        ),
        Table(
            "CPU time of a simulated round of 50 tiny clients, without the chip's cost: median",
            "measured",
            ("clients",),
            {"round_s": "`federate`, s", "hand_s": "hand-written loop, s", "over_hand": "times as long"},
        ),
    ),
    "inference": (
        Table(
            "Speed over the strongest peer, higher is faster: median",
            "measured",
            ("net", "size"),
            {"our_speed": ""},
            "build",
            only={"is_strongest": True},
            show=format_hundredths,
        ),
        Table(
            "The upscalers and `predict`: CPU time and quality",
            "measured",
            ("net", "size", "build", "contestant"),
            {"cpu_ms": "ms", "our_speed": "our speed", "psnr_db": "PSNR, dB", "accuracy": "accuracy"},
            derive=lambda rows: [row for row in rows if row["size"] != "one example"],
        ),
        Table(
            "CPU time of one prediction, ms: median",
            "measured",
            ("net",),
            {"cpu_ms": ""},
            "contestant",
            only={"size": "one example"},
            show=format_hundredths,
        ),
        Table(
            "Relative error of the peers' outputs",
            "measured",
            ("net",),
            {"output_error": ""},
            "contestant",
            show=format_hundredths,
        ),
    ),
    "own_networks": (
        Table(
            "CPU time of a round, and speed of `federate` relative to a hand-written FedAvg loop",
            "measured",
            ("variant", "part"),
            {
                "round_s": "NeuroFed, s",
                "hand_s": "plain loop, s",
                "compiled_s": "compiled loop, s",
                "over_hand": "speed over the plain loop",
                "over_compiled": "speed over the compiled loop",
                "start_s": "trial and conversion, s",
            },
            show=format_hundredths,
        ),
        Table(
            "Accuracy of a hand-written network on MNIST's rows, after ten rounds",
            "measured",
            ("seed",),
            {"accuracy": "converted, in `federate`", "hand_accuracy": "the original, in the plain loop"},
        ),
        Table(
            "Error of a run's figures on MNIST if the meter counts a sample, mean of three seeds",
            "measured",
            ("variant",),
            {"energy_error": "energy", "rate_error": "firing rate"},
            only={"part": "sample"},
            show="{:.2%}".format,
            derive=average("part", "variant"),
        ),
    ),
    "whole_commands": (
        Table(
            "CPU time of a command, or of a photo in the classifier",
            "measured",
            ("subject", "input"),
            {"ours_s": "ours, s", "other_s": "the other, s", "ratio": "median ratio"},
        ),
    ),
    "video_reading": (
        Table("CPU s", "measured", ("clip",), {"ours_s": "NeuroFed", "pyav_s": "PyAV", "ratio": "median ratio"}),
        Table("Decoded frames", "counted", ("preset",), {"first_run": "first run", "second_run": "second run"}),
    ),
}
