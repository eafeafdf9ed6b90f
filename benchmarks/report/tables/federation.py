"""The tables of the chapter "Federated learning"."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from benchmarks.report.derived_rows import average, keep
from benchmarks.report.result_table import Table, format_whole
from neurofed import units

TABLES: Final[Mapping[str, Sequence[Table]]] = {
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
    "long_run": (
        Table(
            "Memory and sizes, MB",
            "measured",
            ("rounds",),
            {
                "added_memory_mb": "added memory",
                "first_answer_mb": "the dashboard's first answer",
                "report_page_mb": "the report's page",
            },
        ),
        Table(
            "Times, ms",
            "measured",
            ("rounds",),
            {
                "live_update_cpu_ms": "a round's live update, CPU",
                "metrics_idle_ms": "/metrics, idle",
                "metrics_while_opening_ms": "while the run is opened",
                "metrics_while_opening_worst_ms": "the slowest of those",
            },
        ),
        Table(
            "Opening the run, s",
            "measured",
            ("rounds",),
            {"opening_s": "after a restart", "opening_whole_log_s": "after an upgrade"},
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
    "simulate_ray": (
        Table(
            "Time of a round, s",
            "measured",
            ("study", "engine"),
            {"round_wall_s": "wall time", "round_cpu_s": "CPU time", "driver_cpu_s": "CPU time of the driver"},
        ),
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
            show=format_whole,
        ),
    ),
    "sites": (
        Table(
            "Scores at real workers with TLS",
            "measured",
            ("data",),
            {
                "first_accuracy": "accuracy at the new sites",
                "corrected_accuracy": "after the correction",
                "sites_cpu_s": "CPU s of five sites",
                "local_cpu_s": "CPU s of five local calls",
                "cpu_ratio": "ratio",
            },
        ),
        Table(
            "Sites that are named for exchanged classes, on CIFAR-10 (JPEG), seeds 0, 1 and 2",
            "measured",
            ("preset", "split"),
            {
                "accuracy": "accuracy at the new sites",
                "right_sites": "sites with right labels",
                "false_alarms": "named",
                "wrong_sites": "sites with exchanged classes",
                "found": "found",
            },
        ),
    ),
}
