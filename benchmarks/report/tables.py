"""The report's chapters, and the tables of each benchmark: which rows of its results file are compared, and how."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.derived_rows import average
from benchmarks.report.result_table import Rows, Table, format_hundredths, format_whole
from neurofed import units

_ACCURACIES: Final = Table(
    "Test accuracy", "measured", ("variant", "set"), {"accuracy": ""}, "seed", show=units.percent
)
_SKEW_RUN: Final = ("set", "split", "variant")


def _sort_by_net(rows: Rows) -> Rows:
    return sorted(rows, key=lambda row: (row["processor"], row["net"], row["size"]))


CHAPTERS: Final[Mapping[str, Mapping[str, Sequence[Table]]]] = {
    "The main job and the presets": {
        "main_job": (
            Table("Accuracy on the test clips", "measured", ("variant",), {"accuracy": ""}, "seed", show=units.percent),
            Table(
                "Energy of all workers' chips",
                "modelled",
                ("variant",),
                {"energy_j_modelled": ""},
                "seed",
                show=units.energy,
            ),
        ),
        "suite.captions": (
            Table("Captions of the test clips; higher is better", "measured", ("variant",), {"cider": "CIDEr-D"}),
        ),
        "suite.images": (_ACCURACIES,),
        "suite.skew": (
            Table("Test accuracy", "measured", _SKEW_RUN, {"accuracy": ""}, "seed", show=units.percent),
            Table(
                "Test accuracy before the final head refit",
                "measured",
                _SKEW_RUN,
                {"accuracy_before_sums": ""},
                "seed",
                show=units.percent,
            ),
            Table(
                "Energy of the run",
                "modelled",
                _SKEW_RUN,
                {"training_j_modelled": "all workers"},
                show=units.energy,
                derive=average(*_SKEW_RUN),
            ),
            Table(
                "Uploads in the run",
                "measured",
                _SKEW_RUN,
                {"worker_bytes_up": "a worker"},
                show=lambda count: f"{count / 1e6:.1f} MB",
                derive=average(*_SKEW_RUN),
            ),
            Table(
                "Peak memory, MiB", "measured", ("variant",), {"worker_peak_mib": "largest worker"}, show=format_whole
            ),
        ),
        "suite.upscaling": (
            Table(
                "Scores on the test pairs; for LPIPS, lower is better",
                "measured",
                ("variant",),
                {"psnr_db": "PSNR, dB", "lpips": "LPIPS"},
            ),
        ),
        "suite.video": (_ACCURACIES,),
    },
    "Federated learning": {
        "links": (
            Table(
                "Time of a round without training",
                "measured",
                ("variant", "peer"),
                {"round_s": "s", "peer_round_s": "baseline, s", "round_ratio": "relative to the baseline"}
                | {
                    "download_ratio": "longest download, relative to the baseline",
                    "upload_ratio": "longest upload, relative to the baseline",
                },
            ),
            Table("The aggregator's added memory", "measured", ("variant",), {"added_mib": "MiB"}),
            Table(
                "Bytes of all five workers", "measured", ("variant",), {"download_mb": "MB down", "upload_mb": "MB up"}
            ),
        ),
    },
    "The chip": {
        "paper_chip": (
            Table(
                "Energy of each engine without sparsity, relative to SpikingJelly's port",
                "modelled",
                ("network",),
                {"ratio": ""},
                "engine",
                show=format_hundredths,
            ),
            Table(
                "The paper's figures, quoted from a review, and ours",
                "modelled",
                ("figure", "unit", "basis"),
                {"theirs_quoted": "paper", "ours_modelled": "ours"},
            ),
            Table(
                "Time of a step by the quick formula, relative to the simulated schedule, for a range of core counts",
                "modelled",
                ("network", "cores"),
                {"least_ratio": "lowest", "most_ratio": "highest"},
                show=format_hundredths,
            ),
        ),
    },
    "Speed": {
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
    },
}
TABLES: Final = {name: tables for chapter in CHAPTERS.values() for name, tables in chapter.items()}
"""By the name of the results file, in the order of the report."""
