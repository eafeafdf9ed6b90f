"""The tables of the chapter "Images"."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.derived_rows import average
from benchmarks.report.result_table import Table, format_hundredths, format_whole
from neurofed import units

TABLES: Final[Mapping[str, Sequence[Table]]] = {
    "paper_federation": (
        Table(
            "Accuracy on the test images",
            "measured",
            ("variant", "seed"),
            {
                "accuracy_measured": "five workers",
                "largest_class_counted": "always the largest class",
                "best_alone_measured": "best worker alone",
                "pooled_measured": "pooled",
                "all_classes_before_measured": "before fine-tuning",
                "all_classes_after_measured": "after",
            },
            show=units.percent,
        ),
        Table(
            "Energy of all workers' chips",
            "modelled",
            ("variant",),
            {"energy_j_modelled": ""},
            "seed",
            show=units.energy,
        ),
        Table(
            "CPU time, s", "measured", ("variant",), {"cpu_s": ""}, "seed", only={"resumed": None}, show=format_whole
        ),
    ),
    "binary_resnet": (
        Table(
            "Accuracy",
            "measured",
            ("variant", "network"),
            {"accuracy": "test images", "held_out_accuracy": "held-out images"},
            show=units.percent,
            derive=average("variant", "network"),
        ),
        Table(
            "Length of the run",
            "measured",
            ("variant", "network"),
            {"rounds": "rounds", "run_cpu_s": "CPU s"},
            show=format_whole,
            derive=average("variant", "network"),
        ),
        Table(
            "Energy",
            "modelled",
            ("variant", "network"),
            {"training_j_modelled": "training", "prediction_j_modelled": "a prediction"},
            show=units.energy,
            derive=average("variant", "network"),
        ),
        Table(
            "Energy of one image on core32_28nm",
            "modelled",
            ("variant", "network"),
            {
                "core32_28nm_training_j_per_image_modelled": "training",
                "core32_28nm_prediction_j_modelled": "prediction",
            },
            show=units.energy,
            derive=average("variant", "network"),
        ),
        Table(
            "Trials for enlarged images: 48 pixels and two rounds on a fifth of the images, with these changes",
            "measured",
            ("changes",),
            {"held_out_accuracy": "held-out images"},
            show=units.percent,
        ),
        Table(
            "CPU time of training for an image, ms",
            "measured",
            ("network",),
            {"cpu_ms_per_image": "NeuroFed", "spikingjelly_cpu_ms_per_image": "SpikingJelly"},
        ),
    ),
    "pretrained": (
        Table(
            "Accuracy on 400 test images: mean of the seeds (95 % interval)",
            "measured",
            ("mean_of",),
            {"accuracy": ""},
            "set",
            spread=("low", "high"),
            show=units.percent,
        ),
        Table(
            "What the balancing of classes changes on TrashNet, mean of the seeds",
            "measured",
            ("preset", "balancing"),
            {"accuracy": "accuracy", "balanced_accuracy": "balanced accuracy"},
            show=units.percent,
            derive=average("preset", "balancing"),
        ),
        Table("CPU time of a run, s", "measured", ("mean_of",), {"run_cpu_s": ""}, "set", show=format_whole),
        Table(
            "Bytes that a run transfers, including the backbone",
            "measured",
            ("mean_of",),
            {"bytes": ""},
            "set",
            show=units.data,
        ),
        Table(
            "Accuracy on TrashNet; each backbone has a centrally fitted ridge regression as its head",
            "measured",
            ("network", "stages"),
            {"accuracy": "accuracy"},
            show=units.percent,
        ),
        Table(
            "Energy of ResNet-18 for an image, by chip and batch",
            "modelled",
            ("chip", "batch"),
            {"spikes_j_modelled": "31 spikes", "relu_j_modelled": "ReLUs, with multipliers"},
            show=units.energy,
        ),
        Table(
            "Energy for an image on core20_28nm, in batches of ten",
            "modelled",
            ("network", "stages"),
            {"image_j_modelled": "energy"},
            show=units.energy,
        ),
        Table(
            "The detector of unknown images",
            "measured",
            ("set",),
            {
                "own_marked": "share of test photos marked unknown",
                "other_set_marked": "share of another data set marked unknown",
                "auroc_class_left_out": "AUROC for a new class",
            },
            show=format_hundredths,
        ),
    ),
    "clip": (
        Table(
            "Accuracy on TrashNet",
            "measured",
            ("variant",),
            {"accuracy": ""},
            "seed",
            only={"variant": "clip"},
            show=units.percent,
        ),
        Table(
            "Similarity of the spiking CLIP's embeddings to the original's, and CPU time, by image size",
            "measured",
            ("size",),
            {
                "cosine": "cosine",
                "correlation": "correlation",
                "image_ms": "CPU ms per image",
                "relu_image_ms": "the same with ReLUs",
            },
            only={"variant": "conversion"},
        ),
    ),
    "fine_tuning": (
        Table(
            "Accuracy on the test images: mean of the seeds (lowest to highest)",
            "measured",
            ("mean_of",),
            {"accuracy": ""},
            "set",
            spread=("low", "high"),
            show=units.percent,
        ),
        Table("Accuracy of round 0", "measured", ("mean_of",), {"accuracy_of_round_0": ""}, "set", show=units.percent),
        Table(
            "Energy",
            "modelled",
            ("mean_of", "set"),
            {"training_j_modelled": "training", "prediction_j_modelled": "a prediction"},
            show=units.energy,
        ),
        Table(
            "`fine-tuned`: held-out accuracy in each round",
            "measured",
            ("set", "seed"),
            {"held_out_by_round": "rounds"},
            only={"variant": "fine-tuned"},
            show=units.percent,
        ),
        Table("CPU time of a simulated run, s", "measured", ("mean_of",), {"run_cpu_s": ""}, "set", show=format_whole),
        Table(
            "`fine-tuned`: bytes that a worker sends",
            "measured",
            ("set",),
            {"worker_bytes_up": "mean of the seeds"},
            only={"variant": "fine-tuned"},
            show=units.data,
            derive=average("variant", "set"),
        ),
        Table(
            "`fine-tuned`: a worker's peak memory", "measured", ("set",), {"worker_peak_mib": "MiB"}, show=format_whole
        ),
    ),
    "backbone_conversion": (
        Table(
            "ResNets converted to at most 31 spikes in one time step",
            "measured",
            ("network", "method"),
            {"correlation": "correlation", "image_ms": "CPU ms per image", "convert_s": "CPU s to convert"},
        ),
    ),
    "evaluation": (
        Table(
            "The presets `pretrained` on test files, seeds 0, 1 and 2",
            "measured",
            ("data",),
            {
                "accuracy": "accuracy",
                "mean_confidence": "mean confidence",
                "expected_calibration_error": "expected calibration error",
            },
            show=units.percent,
        ),
        Table(
            "160 deer and 8 dogs on each of three workers: scores on 2000 new images, seeds 0, 1 and 2",
            "measured",
            ("model",),
            {"balanced_accuracy": "balanced accuracy", "recall_deer": "recall of deer", "recall_dog": "recall of dogs"},
            show=units.percent,
        ),
        Table(
            "Two methods for rare classes: balanced accuracy on 400 validation images, seeds 0, 1 and 2",
            "measured",
            ("method",),
            {"balanced_accuracy": ""},
            across="workers",
            show=units.percent,
        ),
    ),
    "rare_classes": tuple(
        Table(
            f"{title} on {part} images, mean of three seeds",
            "measured",
            ("model", "set"),
            {name: ""},
            "variant",
            only={"scored_on": part},
            show=units.percent,
            derive=average("scored_on", "model", "set", "variant"),
        )
        for part in ("test", "validation")
        for name, title in (("balanced_accuracy", "Balanced accuracy"), ("accuracy", "Plain accuracy"))
    ),
}
