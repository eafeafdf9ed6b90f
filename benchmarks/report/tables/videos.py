"""The tables of the chapter "Videos and captions"."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.derived_rows import average
from benchmarks.report.result_table import Table, format_hundredths, format_whole
from neurofed import units

_ACCURACIES: Final = Table(
    "Test accuracy", "measured", ("variant", "set"), {"accuracy": ""}, "seed", show=units.percent
)
TABLES: Final[Mapping[str, Sequence[Table]]] = {
    "real_video": (
        Table(
            "Gestures of MSR Action3D: `fine-tuned`, its baselines and simulated disturbances, mean of the seeds",
            "measured",
            ("gestures", "seeds"),
            {"accuracy": "accuracy"},
            show=units.percent,
        ),
        Table(
            "Gestures: cost of `fine-tuned` and its F1 on a continuous video, mean of the seeds",
            "measured",
            ("variant",),
            {
                "run_cpu_s": "CPU s of a run",
                "worker_peak_mib": "a worker's peak memory, MiB",
                "cores": "cores for a camera",
                "f1": "F1",
            },
            only={"set": "msr-action3d"},
            derive=average("variant", "set"),
        ),
        Table(
            "Loosely cut clips, mean of the seeds",
            "measured",
            ("set", "variant"),
            {
                "accuracy": "accuracy",
                "round_0": "round 0",
                "last_round": "last round",
                "confidence": "mean confidence",
                "unknown_share": "marked unknown",
                "right_place": "most attention on the action",
            },
            only={"part": "loose_clips"},
            show=units.percent,
        ),
        Table(
            "Loosely cut clips: energy of a prediction on core20_28nm",
            "modelled",
            ("set", "variant"),
            {"prediction_j_modelled": "a prediction"},
            only={"part": "loose_clips"},
            show=units.energy,
        ),
        Table(
            "Gestures: energy of a prediction on core20_28nm",
            "modelled",
            ("variant",),
            {"prediction_j_modelled": "energy"},
            only={"part": "gestures"},
            show=units.energy,
            derive=average("part", "variant"),
        ),
        Table(
            "`fine-tuned` on colour video, with overlays, and on slow gestures, mean of the seeds",
            "measured",
            ("set", "variant"),
            {"accuracy": "accuracy", "round_0": "round 0"},
            only={"part": "recordings"},
            show=units.percent,
            derive=average("part", "set", "variant"),
        ),
        Table(
            "Accuracy of `fused` and of the two models that it contains, mean of the seeds",
            "measured",
            ("fusion_on", "seeds"),
            {
                "fused": "fused",
                "round_0": "fused, round 0",
                "fine-tuned": "motion stream (fine-tuned)",
                "pretrained": "frozen streams (pretrained)",
                "best_alone": "fused, best worker alone (one seed)",
            },
            show=units.percent,
        ),
        Table(
            "TCLSTA: accuracy, mean of the seeds (95 % interval)",
            "measured",
            ("set",),
            {"accuracy": ""},
            "mean_of",
            spread=("low", "high"),
            show=units.percent,
        ),
        Table(
            "TCLSTA: accuracy before and after the rounds, and of each stream alone after them",
            "measured",
            ("mean_of", "set"),
            {"round_0": "round 0", "last_round": "last round", "static": "static", "motion": "motion"},
            show=units.percent,
        ),
        Table(
            "TCLSTA: JHMDB (128 px), mean of its three splits",
            "measured",
            ("splits_of",),
            {"accuracy": "the run's model", "round_0": "round 0", "last_round": "last round"},
            show=units.percent,
        ),
        Table(
            "DVS_Sign_v2e (simulated events): accuracy, mean of the seeds (95 % interval)",
            "measured",
            ("classifier",),
            {"accuracy": "accuracy"},
            spread=("low", "high"),
            show=units.percent,
        ),
        Table(
            "DVS_Sign_v2e: the central baseline",
            "measured",
            ("variant",),
            {"accuracy": "accuracy"},
            only={"variant": "kernel ridge regression, central"},
            show=units.percent,
        ),
        Table(
            "DVS_Sign_v2e: rounds, and the CPU time of a simulated run",
            "measured",
            ("classifier",),
            {"rounds": "rounds", "simulation_cpu_s": "seconds"},
            show=format_whole,
        ),
        Table(
            "DVS_Sign_v2e: energy on core32_28nm",
            "modelled",
            ("classifier",),
            {
                "training_j_modelled": "training",
                "prediction_j_modelled": "a prediction",
                "prediction_with_multipliers_j_modelled": "a prediction on core20_28nm",
            },
            show=units.energy,
        ),
        Table(
            "TCLSTA: the central baseline",
            "measured",
            ("set",),
            {"accuracy": "both streams", "static": "static", "motion": "motion"},
            only={"variant": "baseline"},
            show=units.percent,
        ),
        *(
            Table(
                f"Captions of msvd514 with `{preset}`; a gain is the lead of the preset, "
                "or of its forward branch over a row with one branch",
                "measured",
                ("variant",),
                {"cider": "CIDEr-D", "cider_interval": "95 % interval", "gain": "gain", "gain_interval": "its interval"}
                | more,
                only={"part": part},
                show=format_hundredths,
            )
            for preset, part, more in (
                ("clip", "captioning", {"repeated_share": "share copied from training captions"}),
                ("pretrained", "captioning_pretrained", {}),
            )
        ),
    ),
    "kinetics": (
        _ACCURACIES,
        Table(
            "Test accuracy, mean of the seeds. A run keeps round 0 unless its held-out clips show a clear gain",
            "measured",
            ("mean_on",),
            {"accuracy": "kept model", "round_0": "round 0", "last_round": "last round", "frozen_alone": "only X-CLIP"},
            show=units.percent,
        ),
        Table("Validation accuracy", "measured", ("set",), {"validation_accuracy": ""}, "frames", show=units.percent),
        Table(
            "CPU time of a clip's features, s", "measured", ("variant",), {"clip_s": "ours", "float_clip_s": "float32"}
        ),
    ),
    "pauses": (
        Table(
            "Test accuracy on four gestures, with pauses in training",
            "measured",
            ("seed",),
            {"plain": "without pauses", "paused": "with pauses"},
            show=units.percent,
        ),
    ),
}
