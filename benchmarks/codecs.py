"""Codecs on the video workload: accuracy and bytes with five workers, and the CPU time for a model of 24 MB.

Training runs in one process, without a network. The codecs do the same as in a real run: updates are encoded as the
worker does it, with the error feedback in its state files, and decoded, checked and averaged as the aggregator does it.
Bytes are those of the frames that a worker would send, with headers and metrics. The same code makes them, and a test
compares them with a run of real processes. All figures are measured.

Each message is encoded and decoded as on a network, so that its bytes can be counted. Counting operations does not
change the training, but takes twice as long. So only the first task counts them. Its table of numbers is also used for
the bytes of the other tasks, without the description of a step in the rounds that have none.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, cast

import numpy as np
from flwr.app import ConfigRecord, Context, Message, MetricRecord, RecordDict
from flwr.proto.node_pb2 import NodeInfo
from flwr.serverapp import Grid
from google.protobuf.message import Message as Payload
from support.results import Row, finish, must

from benchmarks.support.ledger import in_parallel, make_parser
from neurofed import codecs, flower, metrics
from neurofed.errors import RunFailedError
from neurofed.options import spec
from neurofed.options.plan import RunPlan
from neurofed.transport.framing import CHUNK_BYTES, serialize_chunk_frame
from neurofed.transport.record_names import BEGUN, METRICS, NUMBERS
from neurofed.v1 import fleet_pb2, monitor_pb2, records_pb2
from neurofed.v1.control_pb2 import RunSpec
from server.aggregation import rule
from server.fleet.quarantine import Quarantine
from server.rounds.checkpoint import Checkpoint
from server.rounds.evaluation import BackgroundThread, Evaluator
from server.rounds.loop import RoundLoop
from server.rounds.model_exchange import ModelExchange
from server.rounds.model_parts import ModelParts
from server.rounds.scoring import Scorer
from server.rounds.stages import StageContext
from server.rounds.strategy import RoundPolicy, RuleStrategy
from worker.client_app import build_app
from worker.training.measured_step import is_described
from workloads import registry
from workloads.training.parameters import load_state, state_arrays

WORKERS = 5
RUN_ID = "video-classification-20260101-120000"
"""A run's name of typical length. It is part of every task's name."""


@dataclass(frozen=True, slots=True)
class TrainingResult:
    """Result of a training: accuracy on the test clips by round, and bytes of all workers and rounds."""

    accuracies: Mapping[int, float]
    bytes_up: int
    bytes_down: int


class Federation:
    """A run in one process.

    Args:
        asked: the run's settings. Five workers take part.
        folder: folder for the state of the workers.
        counted: whether every task counts operations. An allocation by activity needs this.
    """

    def __init__(self, asked: RunSpec, folder: Path, counted: bool = False) -> None:
        self._run: RunSpec = spec.default_spec()
        self._run.MergeFrom(asked)
        self._run.workers = WORKERS
        registry.store_settings(self._run, registry.resolve_settings(self._run))  # each task carries them
        workload = registry.load(self._run.workload)
        self._task = workload.prepare(workload.settings(self._run.preset, dict(self._run.settings)), self._run.seed)
        self._grid = _Grid(folder, counted)

    def run(self, rounds: int, every: int) -> TrainingResult:
        """Train, and evaluate after every `every` rounds."""
        model = self._task.build_model()
        initial = state_arrays(model)
        self._task.calibrate(model)
        run = self._run
        events: list[Payload] = []
        wire = ModelExchange(run.codec, spec.settings_of(run, "codec"), run.seed, WORKERS, lambda: initial)
        policy, emit = RoundPolicy(partitions=WORKERS, quorum=WORKERS), events.append
        strategy = RuleStrategy(rule(run.strategy), policy, Quarantine(RUN_ID, emit), emit, wire)
        config = ConfigRecord({**spec.to_task_config(run), "num-server-rounds": rounds, BEGUN: 1.0})
        flower.set_identity(1, flower.SERVER_NODE_ID)
        accuracies: dict[int, float] = {}

        def evaluate(saved: Checkpoint) -> None:
            if saved.round_number % every == 0:
                load_state(model, saved.model)
                accuracies[saved.round_number] = self._task.evaluate(model)["accuracy"]

        no_test_data = Evaluator(None, emit, BackgroundThread())
        grid = cast(Grid, self._grid)
        scorer = Scorer(run, config, strategy, grid, no_test_data, emit)
        context = StageContext(run, RunPlan(rounds=rounds), scorer, ModelParts(), emit)
        loop = RoundLoop(context, config, strategy, grid, evaluate)
        loop.start_at(Checkpoint(0, state_arrays(model), {}))
        loop.run()
        if bad := [event for event in events if isinstance(event, monitor_pb2.ResultRejected)]:
            raise RunFailedError(f"the updates cannot be aggregated: {bad[0].reason}")
        return TrainingResult(accuracies, self._grid.bytes_up, self._grid.bytes_down)


class _Grid:
    """Workers in this process. They run one after the other."""

    def __init__(self, folder: Path, counted: bool) -> None:
        self._folder, self._app, self._counts = folder, build_app(), counted
        self._numbers: MetricRecord | None = None
        self.bytes_up = self.bytes_down = 0

    def get_nodes(self) -> list[NodeInfo]:
        """The workers."""
        return [NodeInfo(node_id=2 + n, name=f"worker-{n}") for n in range(WORKERS)]

    def send_and_receive(self, messages: Iterable[Message], *, timeout: float) -> Iterator[Message]:
        """Send the messages and return the replies in the same order."""
        return map(self._reply, messages)

    def _reply(self, message: Message) -> Message:
        node = message.metadata.dst_node_id
        content, blob = flower.records_to_content(message.content)
        task = fleet_pb2.Task(
            task_id=f"{RUN_ID}/{message.metadata.group_id}/train/worker-{node - 2}",
            run_id=RUN_ID,
            round=int(message.metadata.group_id),
            kind="train",
            content=content,
        )
        self.bytes_down += fleet_pb2.WorkResponse(task=task).ByteSize() + _chunk_bytes(fleet_pb2.WorkResponse, blob)
        flower.set_identity(1, node)
        try:
            asked = flower.task_message(
                _set_tracing(flower.content_to_records(content, bytes(blob)), self._counts or self._numbers is None),
                task_id=task.task_id,
                run_number=1,
                node_id=node,
                kind="train",
                group=message.metadata.group_id,
            )
            reply = self._app(asked, self._context(node))
            (config,) = flower.config_records(message.content).values()
            describes_step = is_described(task.round, cast(int, config["num-server-rounds"]))
            records = self._counted(reply.content, task.task_id, describes_step)
            return Message(records, reply_to=message)
        finally:
            flower.set_identity(1, flower.SERVER_NODE_ID)

    def _context(self, node: int) -> Context:
        config: dict[str, bool | int | float | str] = {"state-dir": str(self._folder / str(node)), "run-id": RUN_ID}
        return Context(run_id=1, node_id=node, node_config=config, state=RecordDict(), run_config={})

    def _counted(self, records: RecordDict, task_id: str, describes_step: bool) -> RecordDict:
        """Encode and decode the records, and count their bytes."""
        plain = flower.unpack_metrics(records)
        if self._numbers is None:
            (self._numbers,) = flower.metric_records(plain).values()
        numbers = dict(self._numbers)
        if not describes_step:
            numbers = {name: value for name, value in numbers.items() if not name.startswith(f"{metrics.STEP}/")}
        sent = dict(records)
        if NUMBERS in sent:
            sent[NUMBERS] = flower.pack_metrics(numbers)  # type: ignore[arg-type]
        elif METRICS in sent:
            sent[METRICS] = MetricRecord(numbers)
        content, blob = flower.records_to_content(RecordDict(sent))
        result = fleet_pb2.Result(task_id=task_id, content=content)
        self.bytes_up += fleet_pb2.WorkRequest(result=result).ByteSize() + _chunk_bytes(fleet_pb2.WorkRequest, blob)
        return flower.content_to_records(*_encode_records(records))


def _encode_records(records: RecordDict) -> tuple[records_pb2.Content, bytes]:
    content, blob = flower.records_to_content(records)
    return content, bytes(blob)


def _set_tracing(records: RecordDict, wanted: bool) -> RecordDict:
    """A task in which operations are counted only if `wanted`."""
    (config,) = flower.config_records(records).values()
    config["trace"] = wanted
    return records


def _chunk_bytes(kind: Any, blob: Any) -> int:
    """Bytes of the frames that carry the chunks of a blob."""
    return sum(len(serialize_chunk_frame(kind, blob, at, at + CHUNK_BYTES)) for at in range(0, len(blob), CHUNK_BYTES))


@dataclass(frozen=True, slots=True)
class CodecCase:
    """A codec with its settings.

    Attributes:
        name: name of the row.
        codec: name of the codec, as for `--codec`.
        settings: settings of the codec, as for `--set codec.KEY=VALUE`.
        long: whether it is trained for as many rounds as `dense`, and not only for the first ones.
        counted: whether operations must be counted, because the allocation depends on them.
    """

    name: str
    codec: str
    settings: Mapping[str, str]
    long: bool = False
    counted: bool = False


DENSE = CodecCase("dense", "dense", {}, long=True)
TARGET_CODEC = CodecCase("top-k both ways", "top-k", {"down": "top-k"}, long=True)
CASES = (
    DENSE,
    TARGET_CODEC,
    CodecCase("top-k up", "top-k", {}),
    CodecCase("top-k up, uniform k", "top-k", {"allocation": "uniform"}),
    CodecCase("top-k up, k by activity", "top-k", {"allocation": "activity"}, counted=True),
    CodecCase("top-k up, no turns", "top-k", {"turns": "false", "fraction": "0.0175"}),
    CodecCase("top-k up, no feedback", "top-k", {"feedback": "0"}),
    CodecCase("fp16 both ways", "fp16", {"down": "fp16"}),
    CodecCase("int8 both ways", "int8", {"down": "int8"}),
    CodecCase("low-rank both ways", "low-rank", {"down": "low-rank"}),
)
UP, DOWN, LOST = 100.0, 16.0, 0.005


@dataclass(frozen=True, slots=True)
class BenchmarkSize:
    """Amount of work in the benchmark.

    Attributes:
        preset: preset of the workload.
        settings: settings of the workload that differ from the preset.
        cases: the codecs.
        seeds: seeds of data, network and run.
        rounds: number of rounds of each long training.
        every: number of rounds between two evaluations, and the number of rounds of the other trainings.
        values: number of parameters of the model that is timed.
    """

    preset: str
    settings: Mapping[str, str]
    cases: tuple[CodecCase, ...]
    seeds: tuple[int, ...]
    rounds: int
    every: int
    values: int


FULL = BenchmarkSize("small", {"lr_half_rounds": "12"}, CASES, (0, 1, 2), 40, 10, 6 << 20)
QUICK = BenchmarkSize("tiny", {}, CASES, (0,), 2, 2, 1 << 20)


def train(scale: BenchmarkSize, case: CodecCase, seed: int) -> Row:
    """Run one training."""
    rounds = scale.rounds if case.long else scale.every
    with tempfile.TemporaryDirectory() as folder:
        asked = RunSpec(
            preset=scale.preset, settings=scale.settings, codec=case.codec, codec_settings=case.settings, seed=seed
        )
        done: TrainingResult = Federation(asked, Path(folder), case.counted).run(rounds, scale.every)
    return {
        "rounds": rounds,
        "accuracy": done.accuracies[rounds],
        "accuracy_by_round": {str(round_number): value for round_number, value in done.accuracies.items()},
        "bytes_up": done.bytes_up,
        "bytes_down": done.bytes_down,
    }


def summarise(cases: Sequence[CodecCase], rows: Sequence[Row]) -> list[Row]:
    """Means over the seeds, compared with `dense` after the same number of rounds."""
    found = []
    dense = {row["seed"]: row for row in rows if row["codec"] == DENSE.name}
    for case in cases:
        for round_number in sorted(
            {n for r in rows if r["codec"] == case.name for n in r["accuracy_by_round"]}, key=int
        ):
            mine = [row for row in rows if row["codec"] == case.name]
            lost = [
                dense[r["seed"]]["accuracy_by_round"][round_number] - r["accuracy_by_round"][round_number] for r in mine
            ]
            found.append(
                {
                    "codec": case.name,
                    "seeds": len(mine),
                    "rounds": int(round_number),
                    "accuracy": statistics.mean(row["accuracy_by_round"][round_number] for row in mine),
                    "less_than_dense": statistics.mean(lost),
                    "times_less_up": _ratio("bytes_up", mine, dense),
                    "times_less_down": _ratio("bytes_down", mine, dense),
                }
            )
    return found


def _ratio(direction: str, rows: Sequence[Row], dense: Mapping[int, Row]) -> float:
    """Ratio of the bytes per round: `dense` to the other codec. The first round is included."""
    found = [dense[r["seed"]][direction] / dense[r["seed"]]["rounds"] / (r[direction] / r["rounds"]) for r in rows]
    return float(statistics.mean(found))


def measure_codec_times(values: int) -> list[Row]:
    """CPU time to encode and to decode an update, by codec. Medians of five."""
    rng = np.random.default_rng(0)
    model = {f"w{n}": np.zeros((1024, values // 4096), np.float32) for n in range(4)}
    change = {name: rng.standard_normal(array.shape, np.float32) for name, array in model.items()}
    rows = []
    for name in codecs.NAMES:
        codec = codecs.choose(name, {}, workers=5).up
        written, read = [], []
        for round_number in range(5):
            began_s = time.process_time()
            body = codecs.write(codec, change, round_number, codecs.Context((round_number,))).body
            between_s = time.process_time()
            codecs.read(codec, body, model, round_number)
            written.append(between_s - began_s)
            read.append(time.process_time() - between_s)
        rows.append(
            {
                "codec": name,
                "model_bytes": 4 * values,
                "bytes": body.size,
                "encode_cpu_s": statistics.median(written),
                "decode_cpu_s": statistics.median(read),
            }
        )
    return rows


def check_targets(rows: Sequence[Row], times: Sequence[Row], quick: bool) -> list[Row]:
    """The targets. A quick run trains too little to check the accuracy."""
    promised = [row for row in rows if row["codec"] == TARGET_CODEC.name][-1]
    slowest = max(max(row["encode_cpu_s"], row["decode_cpu_s"]) for row in times)
    found = [must("slowest codec, CPU s to encode or decode", slowest, "<=", 1.0)]
    if quick:
        return found
    return [
        must("upload, times less than dense", promised["times_less_up"], ">=", UP),
        must("download, times less than dense", promised["times_less_down"], ">=", DOWN),
        must("accuracy less than dense, mean of seeds", promised["less_than_dense"], "<=", LOST),
        *found,
    ]


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    scale = QUICK if options.quick else FULL
    times = measure_codec_times(scale.values)
    jobs = [
        ({"codec": case.name, "seed": seed}, partial(train, scale, case, seed))
        for case in scale.cases
        for seed in scale.seeds
    ]
    rows = in_parallel(options.keep, jobs)
    means = summarise(scale.cases, rows)
    finish("codecs", options, scale.seeds, [*rows, *means, *times], check_targets(means, times, options.quick))


if __name__ == "__main__":
    main()
