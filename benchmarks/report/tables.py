"""The tables of the report: which rows of the results files are compared, and how. One entry for each table."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.derived_rows import average, count, keep
from benchmarks.report.result_table import Table
from neurofed import units


def _whole(value: float) -> str:
    return f"{value:.0f}"


def _hundredths(value: float) -> str:
    return f"{value:.2f}"


_ACCURACIES: Final = Table(
    "Test accuracy", "measured", ("variant", "set"), {"accuracy": ""}, "seed", show=units.percent
)
_SCREENED: Final = ("network", "set", "split")
_SKEW_RUN: Final = ("set", "split", "variant")
TABLES: Final[Mapping[str, Sequence[Table]]] = {
    "suite.video": (_ACCURACIES,),
    "suite.images": (_ACCURACIES,),
    "suite.resnet18": (_ACCURACIES,),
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
        Table("Peak memory, MiB", "measured", ("variant",), {"worker_peak_mib": "largest worker"}, show=_whole),
    ),
    "suite.captions": (
        Table("Captions of the test clips; higher is better", "measured", ("variant",), {"cider": "CIDEr-D"}),
    ),
    "suite.upscaling": (
        Table(
            "Scores on the test pairs; for LPIPS, lower is better",
            "measured",
            ("variant",),
            {"psnr_db": "PSNR, dB", "lpips": "LPIPS"},
        ),
    ),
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
        Table("CPU time of a run, s", "measured", ("mean_of",), {"run_cpu_s": ""}, "set", show=_whole),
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
            show=_hundredths,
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
        Table("CPU time of a simulated run, s", "measured", ("mean_of",), {"run_cpu_s": ""}, "set", show=_whole),
        Table(
            "`fine-tuned`: bytes that a worker sends",
            "measured",
            ("set",),
            {"worker_bytes_up": "mean of the seeds"},
            only={"variant": "fine-tuned"},
            show=units.data,
            derive=average("variant", "set"),
        ),
        Table("`fine-tuned`: a worker's peak memory", "measured", ("set",), {"worker_peak_mib": "MiB"}, show=_whole),
    ),
    "fine_tuning.ablation": (
        Table("Accuracy on validation images", "measured", ("mean_of",), {"accuracy": ""}, "set", show=units.percent),
    ),
    "pictures.perceptual": (
        Table(
            "Scores; for LPIPS and DISTS, lower is better",
            "measured",
            ("variant",),
            {"psnr_db": "PSNR, dB", "texture_db": "texture, dB", "lpips": "LPIPS", "dists": "DISTS"},
        ),
        Table(
            "Rank correlation between two scores, over several models",
            "measured",
            ("variant",),
            {
                "models": "models",
                "texture_db_with_lpips": "texture and LPIPS",
                "texture_db_with_dists": "texture and DISTS",
                "psnr_db_with_lpips": "PSNR and LPIPS",
                "psnr_db_with_dists": "PSNR and DISTS",
            },
        ),
        Table(
            "Cost of a prediction; a speed above 1 is faster than the original network in ONNX Runtime",
            "measured",
            ("variant",),
            {
                "cpu_s_per_megapixel": "CPU s per output megapixel",
                "speed_over_float32": "speed relative to float32",
                "speed_over_int8": "speed relative to int8",
                "peak_mb": "peak memory, MB",
            },
        ),
        Table(
            "Energy per output megapixel, mJ",
            "modelled",
            ("variant",),
            {"core20_28nm_mj": "core20_28nm", "core32_28nm_mj": "core32_28nm"},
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
    "backbone_conversion": (
        Table(
            "ResNets converted to at most 31 spikes in one time step",
            "measured",
            ("network", "method"),
            {"correlation": "correlation", "image_ms": "CPU ms per image", "convert_s": "CPU s to convert"},
        ),
    ),
    "from_ann": (
        Table(
            "Accuracy on CIFAR-10 (JPEG) by time steps",
            "measured",
            ("seed",),
            {**{f"steps_{2**n}": str(2**n) for n in range(7)}, "relu": "ReLU"},
            only={"max_spikes": 1},
            show=units.percent,
        ),
    ),
    "caption_reading": (Table("CPU s", "measured", ("reading",), {"cpu_s": "this version", "earlier_cpu_s": "0.6"}),),
    "folder_reading": (
        Table(
            "CPU s",
            "measured",
            ("reading",),
            {"first_cpu_s": "with hashing", "cpu_s": "this version", "earlier_cpu_s": "0.9", "ratio": "median ratio"},
        ),
    ),
    "video_reading": (
        Table("CPU s", "measured", ("clip",), {"ours_s": "NeuroFed", "pyav_s": "PyAV", "ratio": "median ratio"}),
        Table("Decoded frames", "counted", ("preset",), {"first_run": "first run", "second_run": "second run"}),
    ),
    "first_runs": (
        Table("Whole runs", "measured", ("variant", "code"), {"run_cpu_s": "CPU s", "upload_mb": "uploads, MB"}),
        Table("CPU s for one image", "measured", ("variant",), {"ours_s": "NeuroFed", "onnx_s": "ONNX Runtime"}),
    ),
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
        Table("Bytes of all five workers", "measured", ("variant",), {"download_mb": "MB down", "upload_mb": "MB up"}),
    ),
    "installation": (
        Table(
            "CPU seconds",
            "measured",
            ("code",),
            {f"{step}_cpu_s": step for step in ("packages", "import", "kernels", "total")},
        ),
    ),
    "pictures.camera_noise": (
        Table("LPIPS; lower is better", "measured", ("variant",), {"lpips": ""}, "set"),
        Table("Y-PSNR, dB", "measured", ("variant",), {"psnr_db": ""}, "set"),
    ),
    "binary_step": (
        Table(
            "Speed of a training step relative to version 0.8, higher is faster: median (quartiles)",
            "measured",
            ("net",),
            {"speed": ""},
            "build",
            spread=("speed_low", "speed_high"),
            only={"part": "step"},
            show=_hundredths,
        ),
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
            show=_hundredths,
        ),
        Table(
            "CPU time of the whole `neurofed run`",
            "measured",
            ("part",),
            {"run_s": "this version, s", "earlier_run_s": "version 0.8, s", "speed": "our relative speed"},
            only={"part": "demo"},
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
    "binary_step.accuracy": (
        Table("Test accuracy on a part of CIFAR-10", "measured", ("variant",), {"accuracies": "by seed"}),
    ),
    "preset_step": (
        Table(
            "Speed of a training step relative to torch, higher is faster: median",
            "measured",
            ("net",),
            {"our_speed": ""},
            "processor",
            only={"contestant": "torch"},
            show=_hundredths,
        ),
        Table("CPU time of a step, ms: median", "measured", ("processor", "net"), {"cpu_ms": ""}, "contestant"),
        Table(
            "Shares of our step's CPU time",
            "measured",
            ("processor", "net"),
            {"kernels_share": "kernels", "update_share": "optimizer", "other_share": "loss, autograd and Python"},
            show=_hundredths,
        ),
        Table(
            "Speed-up of two threads over one",
            "measured",
            ("processor", "net"),
            {"two_threads_speed": "our step", "two_threads_control": "matrix products"},
        ),
    ),
    "train_step": (
        Table(
            "CPU time of a training step, ms: median (quartiles)",
            "measured",
            ("contestant",),
            {"cpu_ms": ""},
            "net",
            spread=("cpu_ms_lower_quartile", "cpu_ms_upper_quartile"),
            show=_whole,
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
            show=_hundredths,
        ),
    ),
    "inference": (
        Table(
            "CPU time of one prediction",
            "measured",
            ("net",),
            {
                "ours_ms": "NeuroFed, ms",
                "onnx_ms": "ONNX Runtime, ms",
                "over_onnx": "speed",
                "with_cost_over_onnx": "speed with the cost model",
                "of_peak": "share of the peak",
            },
            show=_hundredths,
        ),
    ),
    "aggregation": (
        Table("FedAvg: GB of updates per second", "measured", ("fedavg",), {"gb_per_s": ""}, "updates", drawn=True),
        Table(
            "FedAvg: peak extra memory, in multiples of the model's size",
            "measured",
            ("fedavg",),
            {"extra_models": ""},
            "updates",
        ),
        Table(
            "Number of different models if the updates arrive in different orders",
            "counted",
            ("rule",),
            {"bit_patterns": ""},
            "orders",
        ),
    ),
    "byzantine": (
        Table(
            "Accuracy under each attack by a fifth of the workers",
            "measured",
            ("workers", "rule"),
            {
                name: name
                for name in (
                    "none",
                    "sign-flip",
                    "label-flip",
                    "noise",
                    "ipm",
                    "ipm-10",
                    "alie",
                    "min-max",
                    "scaling",
                    "nan",
                    "replay",
                )
            },
            show=units.percent,
        ),
        Table(
            "A fifth of the workers lie about their number of examples, and the aggregator checks the updates",
            "measured",
            ("workers", "defence", "sizes"),
            {"accuracy": "accuracy", "false_updates_passed": "false updates that passed"},
        ),
    ),
    "codecs": (
        Table(
            "Accuracy and compression, means of three seeds",
            "measured",
            ("codec", "rounds"),
            {
                "accuracy": "accuracy",
                "less_than_dense": "accuracy lost against dense",
                "times_less_up": "compression of uploads",
                "times_less_down": "compression of downloads",
            },
            only={"seeds": 3},
        ),
        Table(
            "CPU time for a model of 24 MB, s",
            "measured",
            ("codec",),
            {"encode_cpu_s": "encoding", "decode_cpu_s": "decoding"},
        ),
    ),
    "skew": tuple(
        Table(
            f"Accuracy on {part} data",
            "measured",
            ("set", "split", "variant", "mu"),
            {"accuracy_before_sums": "before the final head refit", "accuracy": "after it"},
            only={"scored_on": part},
            show=units.percent,
            derive=average("set", "split", "variant", "mu", "scored_on"),
        )
        for part in ("test", "validation")
    ),
    "stage_heads": (
        Table(
            "Accuracy on validation data, mean of the seeds",
            "measured",
            _SCREENED,
            {"accuracy_preset": "the preset's head", "accuracy_two_stages": "two stages", "accuracy_both": "both"},
            show=units.percent,
            derive=average(*_SCREENED),
        ),
        Table(
            "Points gained over the preset's head",
            "measured",
            (*_SCREENED, "head"),
            {"gain_points": "mean", "spread_points": "standard deviation of the seeds"},
            show="{:.1f}".format,
        ),
        Table(
            "Features of the head",
            "counted",
            _SCREENED[:1],
            {"features_preset": "the preset's head", "features_two_stages": "two stages", "features_both": "both"},
            show=_whole,
            derive=average("network"),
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
    "batch_norms": (
        Table(
            "Points of accuracy that a model gains if its batch-norm statistics are recomputed",
            "measured",
            ("variant",),
            {"gain_points_before_sums": "before the final head refit", "gain_points": "after it"},
            show=_hundredths,
            derive=average("variant"),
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
    "kinetics_captions": (
        Table(
            "Captions of the validation clips, by the embeddings that the captioner reads",
            "measured",
            ("variant",),
            {"cider": "CIDEr-D", "cider_by_seed": "by seed", "gain": "gain", "gain_interval": "its 95 % interval"},
            show=_hundredths,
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
        Table("Validation accuracy", "measured", ("seed",), {"dense": "dense", "int8": "int8"}, show=units.percent),
    ),
    "stopped_runs": (
        Table(
            "Test accuracy in runs of three rounds, with five workers",
            "measured",
            ("variant", "seed"),
            {
                "round_0": "round 0",
                "lowest_unfinished": "worst model that awaits its head refit",
                "lowest_stopped": "worst model after a stop",
                "completed": "after the final head refit",
            },
            show=units.percent,
        ),
    ),
    "non_iid": (
        Table(
            "Accuracy by partition: mean of three seeds (lowest to highest)",
            "measured",
            ("data", "variant"),
            {"accuracy_measured": ""},
            "partition",
            spread=("least", "most"),
            show=units.percent,
        ),
    ),
    "private_accuracy": (
        Table(
            "Test accuracy with five workers, three seeds",
            "measured",
            ("variant",),
            {"accuracy": "mean", "accuracy_spread": "standard deviation"},
            show=units.percent,
        ),
        Table(
            "CPU time of a run, s, three seeds",
            "measured",
            ("variant",),
            {"run_cpu_s": "mean", "run_cpu_s_spread": "standard deviation"},
            show=_whole,
        ),
        Table(
            "AUC of membership inference on TrashNet, means of 12 models",
            "measured",
            ("variant",),
            {
                "head_auc": "head, calibrated",
                "unknown_auc": '"unknown", calibrated',
                "unknown_auc_uncalibrated": '"unknown", from one model',
            },
        ),
    ),
    "private_workers": (
        Table(
            "Accuracy after ten rounds, means of three seeds",
            "measured",
            ("workers", "variant", "noise"),
            {"epsilon": "epsilon", "accuracy_measured": "accuracy"},
        ),
    ),
    "chip_model": (
        Table(
            "Cycles of a dense layer, 32x32 array",
            "modelled",
            ("layer", "dataflow"),
            {"scale_sim_measured": "SCALE-Sim", "ours_modelled": "NeuroFed"},
            show=_whole,
        ),
        Table(
            "DRAM traffic that the chip saves in a training step against an A100, by the GPU's program",
            "modelled",
            ("network", "norm"),
            {"less": ""},
            "gpu_kernels",
            show=units.percent,
        ),
        Table(
            "Speed-up of 20 cores over one: with our plan, the best pipeline (search), and a greedy pipeline",
            "modelled",
            ("network", "waits_for_dram"),
            {"speedup": ""},
            "mapping",
            show=_hundredths,
        ),
        Table(
            "One row of each engine in Verilog, compared with the Python model",
            "counted",
            ("row",),
            {"cases": "random cases", "mismatches": "mismatches"},
        ),
    ),
    "paper_federation": (
        Table(
            "Accuracy on the 12,630 test images",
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
        Table("CPU time, s", "measured", ("variant",), {"cpu_s": ""}, "seed", only={"resumed": None}, show=_whole),
    ),
    "paper_chip": (
        Table(
            "Energy of each engine without sparsity, relative to SpikingJelly's port",
            "modelled",
            ("network",),
            {"ratio": ""},
            "engine",
            show=_hundredths,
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
            show=_hundredths,
        ),
    ),
    "interpolation": (
        Table(
            "PSNR after interpolating subsampled images, dB, without a border of 5 pixels",
            "measured",
            ("image", "factor"),
            {
                "ours": "NeuroFed",
                "bicubic": "bicubic",
                "OpenCV cubic": "OpenCV cubic",
                "OpenCV Lanczos 4": "OpenCV Lanczos",
                "scikit-image": "scikit-image",
                "SciPy spline": "SciPy spline",
            },
            show=_hundredths,
        ),
        Table("Gain of each term of the method, dB", "measured", ("term",), {"worth_db": "gain"}, show=_hundredths),
    ),
    "published": (
        Table(
            "Accuracy, mean over seeds",
            "measured",
            ("variant",),
            {"accuracy": "NeuroFed", "peer_accuracy": "SpikingJelly"},
            show=units.percent,
        ),
        Table(
            "Memory and time of a worker's round",
            "measured",
            ("variant",),
            {"peak_mib": "peak memory, MiB", "worker_s": "seconds"},
            show=_whole,
        ),
    ),
    "simulate": (
        Table(
            "CPU time of a round relative to a hand-written loop, lower is faster",
            "measured",
            ("way",),
            {"ratio_to_hand": ""},
            "row",
            drawn=True,
        ),
        Table(
            "CPU time of a round, s",
            "measured",
            ("way",),
            {"round_cpu_s": "Flower", "ours_cpu_s": "NeuroFed"},
            derive=keep("way", "Flower's Ray engine, same apps"),
        ),
        Table(
            "A tree of aggregators, against one aggregator",
            "counted",
            ("row",),
            {
                "differing_bits": "different bits",
                "bytes_up_per_aggregator": "bytes that an aggregator sends up",
                "bytes_up_of_its_workers": "bytes of its workers",
            },
        ),
    ),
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
            "Variants of the motion stream: cross-validation on training clips, one seed",
            "measured",
            ("colour_variant", "set"),
            {"round_0": "round 0", "accuracy": "trained", "gain": "gain", "gain_standard_error": "its standard error"},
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
            show=_whole,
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
                show=_hundredths,
            )
            for preset, part, more in (
                ("clip", "captioning", {"repeated_share": "share copied from training captions"}),
                ("pretrained", "captioning_pretrained", {}),
            )
        ),
    ),
    "pictures": (
        Table("PSNR at x4, dB", "measured", ("variant",), {"Set5 psnr-db": "Set5", "photos psnr-db": "photos"}),
        Table(
            "Gain over bicubic interpolation at x2, dB",
            "measured",
            ("variant",),
            {"mean_gain_db": "mean", "median_gain_db": "median", "least_gain_db": "worst photo"},
        ),
    ),
    "pictures.shipped": (
        Table(
            "Y-PSNR and its gain over bicubic, dB",
            "measured",
            ("variant",),
            {
                "psnr_db": "PSNR",
                "gain_db": "gain",
                "least_gain_db": "worst image",
                "gaining_percent": "% of images that gain",
            },
        ),
        Table(
            "Cost of `upscale`",
            "measured",
            ("variant",),
            {
                "ours_cpu_s_per_mp": "CPU s per megapixel",
                "command_cpu_s": "CPU s of the command",
                "peak_mb": "peak memory, MB",
            },
        ),
    ),
    "pictures.integer": (
        Table(
            "Y-PSNR and its gain over bicubic, dB",
            "measured",
            ("variant",),
            {
                "psnr_db": "PSNR",
                "gain_db": "gain",
                "least_gain_db": "worst image",
                "gaining_percent": "% of images that gain",
            },
        ),
        Table(
            "CPU time, s", "measured", ("variant",), {"ours_s": "ours", "peer_s": "baseline", "speedup": "our speed"}
        ),
        Table(
            "Energy per output megapixel, mJ",
            "modelled",
            ("variant",),
            {"core20_28nm_mj": "core20_28nm", "core32_28nm_mj": "core32_28nm"},
        ),
    ),
    "pictures.pretrained": (
        Table(
            "PSNR at x4, dB",
            "measured",
            ("variant",),
            {"domain_db": "test images of the same kind", "set5_db": "Set5", "seeds": "seeds"},
        ),
    ),
    "meter": (
        Table(
            "The share of a network that the meter counts",
            "counted",
            ("network",),
            {"operations": "of the operations of torch's FLOP counter", "neurons": "of the neurons"},
            show=units.percent,
        ),
        Table(
            "Energy of a step by the meter, relative to that of the converted network",
            "modelled",
            ("converted",),
            {"core20_28nm": "core20_28nm", "core32_28nm": "core32_28nm"},
        ),
        Table(
            "Energy by the two conventions of papers, "
            "relative to an independent count of firing rate x time steps x operations",
            "modelled",
            ("inputs",),
            {"first": "only binary spikes are additions", "second": "all spikes are additions"},
        ),
        Table(
            "Energy of unequal batches in one trace, relative to the sum of their energies",
            "modelled",
            ("batches", "chip"),
            {"together": "ratio"},
        ),
        Table("CPU time of a metered step relative to a plain one, median", "measured", ("timed",), {"ratio": "ratio"}),
        Table(
            "CPU time of a round of a recurrent network with 100 time steps, two clients of four batches, median",
            "measured",
            ("round",),
            {"cpu_s": "seconds", "over_by_hand": "relative to the hand-written loop"},
        ),
        Table(
            "CPU milliseconds of one step of that network, median",
            "measured",
            ("profiled",),
            {"forward_ms": "forward pass", "backward_ms": "backward pass", "afterwards_ms": "counting afterwards"},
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
            "Model selection by five workers with 20 held-out examples each: share of 4000 draws",
            "measured",
            ("trained_model",),
            {"called_better": "the trained model is called better", "kept": "it is kept"},
            show=units.percent,
        ),
        Table(
            "Errors of the model comparison with five workers: share of 4000 draws",
            "measured",
            ("score", "spread", "masked", "examples"),
            {
                "called_better": "an equal model is called better",
                "worker_called_worse": "it is called clearly worse on a worker",
                "worse_model_kept": "a model that is 7 points worse is kept",
            },
            show=units.percent,
        ),
        Table(
            "Fine-tuning on TrashNet, scored with random and with true labels: share of 2000 draws",
            "measured",
            ("labels", "examples", "judges"),
            {
                "beats_chance": "the gain is called significant",
                "beats_chance_in_0_4": "the same by the rule of version 0.4",
                "keeps_trained": "a trained model is kept",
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
    "pictures.default_run": (
        Table(
            "Gain over the shipped network in dB, and CPU time",
            "measured",
            ("variant",),
            {
                "reported_db": "its test pages",
                "other_pages_db": "other pages",
                "other_fonts_db": "other fonts",
                "photos_db": "photos",
                "run_cpu_s": "CPU s",
            },
            show=_hundredths,
        ),
    ),
    "pictures.denoise": (
        Table(
            "Gain over bicubic interpolation, dB",
            "measured",
            ("variant",),
            {
                "default_db": "by default",
                "plain_db": "`--no-denoise`",
                "denoised_db": "`--denoise`",
                "worst_db": "largest loss of an image against `--no-denoise`",
                "detected": "share that is denoised by default",
            },
            show=_hundredths,
        ),
    ),
    "paper_parts": (
        Table(
            "Each part on its control; `last` and `first` are Fréchet distances, where lower is better",
            "measured",
            ("part", "score"),
            {"without": "without", "with": "with", "gain_by_seed": "gain with each seed"},
            show=_hundredths,
        ),
        Table(
            "Noisy digits: Fréchet distances in a classifier's last and first features",
            "measured",
            ("variant",),
            {"last": "last", "first": "first", "psnr_db": "PSNR, dB", "read_rightly": "share classified correctly"},
            show=_hundredths,
            derive=lambda rows: [row for row in rows if "last" in row],
        ),
        Table(
            "Captions with the right direction",
            "measured",
            ("variant",),
            {"accuracy": "share"},
            show=units.percent,
            derive=lambda rows: [row for row in rows if row.get("variant", "").startswith("direction")],
        ),
    ),
    "tad_sr": (
        Table(
            "x4 with noise and JPEG: means over images and seeds",
            "measured",
            ("variant",),
            {"distance": "distance", "four_stages": "distance at four stages", "psnr_db": "PSNR, dB"},
        ),
        Table(
            "Paired differences with their 95 % intervals",
            "measured",
            ("pair",),
            {"difference": ""},
            across="measure",
            spread=("low", "high"),
        ),
    ),
    "adaptation": (
        *(
            Table(
                f"Accuracy in the {scene} scene",
                "measured",
                ("variant",),
                {
                    f"{scene}_before": "before the training cycle",
                    f"{scene}_burst": "after it",
                    f"{scene}_new_run": "a new run",
                    f"{scene}_central": "central ridge head",
                },
                only={"seeds": 3},
                show=units.percent,
            )
            for scene in ("new", "old")
        ),
        Table(
            "Balanced accuracy after the training cycle",
            "measured",
            ("variant",),
            {"new_burst_balanced": "in the new scene", "old_burst_balanced": "in the old scene"},
            only={"seeds": 3},
            show=units.percent,
        ),
        Table(
            "Videos at night, before and after 20 labels",
            "measured",
            ("variant",),
            {
                "night_before_unknown": "unknown before",
                "night_unknown": "unknown after",
                "night_before_accuracy": "accuracy before",
                "night_accuracy": "accuracy after",
                "day_accuracy": "accuracy by day",
            },
            only={"seeds": 3},
            show=units.percent,
        ),
        Table(
            "Share of a core for a camera with Motion JPEG",
            "measured",
            ("variant",),
            {"cores": "a worker", "cores_without_skipping": "without skipping frames"},
            only={"seeds": 3},
            show=units.percent,
        ),
    ),
    "continual": (
        *(
            Table(title, source, ("change", "method"), {key: ""}, across="seed")
            for title, source, key in (
                ("Accuracy on the changed data", "measured", "accuracy_new"),
                ("Accuracy on the original data", "measured", "accuracy_old"),
                ("Energy of a round, mJ", "modelled", "round_energy_mj_modelled"),
            )
        ),
        Table(
            "Time of a prediction at the 95th percentile, ms, mean of the seeds",
            "measured",
            ("way",),
            {"idle_p95_ms": "idle", "training_p95_ms": "during training"},
            derive=average("way"),
        ),
        Table(
            "Memory in a continual run, MiB",
            "measured",
            ("process",),
            {"rss_mib_last": "at the end", "grown_mib": "growth"},
        ),
        Table(
            "A continual run whose processes are killed",
            "counted",
            ("rounds",),
            {"kills": "kills", "rounds_repeated": "rounds repeated", "rounds_lost": "rounds lost"},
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
            show=_whole,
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
    "exports": (
        Table(
            "An export against `neurofed predict`",
            "measured",
            ("variant",),
            {
                "files": "files",
                "difference_points": "largest difference in a confidence, points",
                "predict_s": "`predict`, CPU s a file",
                "export_s": "export, CPU s a file",
                "graph_bytes": "size of the graph, bytes",
            },
        ),
    ),
    "interoperability": (
        Table(
            "Converted networks; NIR's tests also have ill-formed graphs",
            "counted",
            ("source",),
            {"rows": "networks", "passed": "with equal outputs"},
            derive=count("source", "difference", lambda difference: difference is not None and difference <= 1e-5),
        ),
        Table(
            "Spikes of the NIR paper's networks, against their recordings",
            "counted",
            ("network", "recorded_by"),
            {"spikes": "spikes", "different_spikes": "different"},
        ),
        Table(
            "Our exported classifiers in other libraries",
            "counted",
            ("source",),
            {"rows": "tried", "passed": "with our class on 99 % of the inputs"},
            derive=count("source", "equal_classes", lambda share: share is not None and share >= 0.99),
        ),
        Table(
            "Flower's strategies",
            "counted",
            ("source",),
            {"rows": "tried", "passed": "that train and evaluate"},
            derive=count("source", "works", bool),
        ),
        Table(
            "CPU time of a round with a hand-written neuron, s",
            "measured",
            ("network",),
            {"round_cpu_s": "NeuroFed", "plain_loop_cpu_s": "plain loop"},
            show=_hundredths,
        ),
        Table("Length of a script that adds another algorithm", "counted", ("algorithm",), {"lines": "lines"}),
    ),
}
"""Tables by name of the results file. Each file needs at least one, because the report leaves out the met targets."""
