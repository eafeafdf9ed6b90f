"""What nine still seconds with sensor noise, before and after each test clip, cost the preset `loose`.

The runs are those of `stopped_runs`, so the same `--keep FILE` saves their training. To compare the codecs, three
training people train, and the other two are scored.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path

from support.results import finish, must

from benchmarks import stopped_runs
from benchmarks.pretrained.federation import describe_run, open_work_folder, simulate
from benchmarks.real_video import clip_sets, loose_sets
from benchmarks.real_video.gestures import VALIDATORS
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of


def _compare_codecs(work: Path, seed: int) -> Row:
    clips = stopped_runs.choose_gestures(work, seed)
    parts = clip_sets.give_each_person_a_worker(clips, work / f"validation-{seed}", VALIDATORS)
    run = describe_run("loose", seed, {}, "tclsta")
    run.workers -= len(VALIDATORS)
    row = {}
    for codec in ("dense", "int8"):
        run.codec = codec
        report = simulate(run, parts, work / "validation").report
        row[codec] = report["rounds"][-1]["metrics"]["accuracy"]
        row[f"{codec}_bytes_up"] = report["final"]["bytes_up"]
    return row


def _score_pauses(work: Path, seed: int, plain: float) -> Row:
    parts = work / f"people-{seed}"
    for file in sorted(parts.glob("test/*/*/*")):
        loose_sets.link_with_pauses(file, work / f"paused-{seed}" / file.relative_to(parts / "test"), (9, 9))
    paused = stopped_runs.score(work / f"paused-{seed}", work / f"runs of {parts.name}/after-{stopped_runs.ROUNDS}")
    return {"plain": plain, "paused": paused, "lost_points": 100 * (plain - paused)}


def main() -> None:
    """Run the benchmark. With --quick, it has one seed."""
    options = make_parser(__doc__).parse_args()
    seeds = (0,) if options.quick else (0, 1, 2)
    ledger = Ledger.open(options.keep)
    with open_work_folder(options.keep) as work:
        rows = [ledger.once({"variant": "codecs", "seed": s}, partial(_compare_codecs, work, s)) for s in seeds]
        for seed in seeds:
            key = {"variant": "loose gestures", "seed": seed}
            plain = ledger.once(key, partial(stopped_runs.measure_gestures, work, seed))["completed"]
            rows.append(ledger.once({**key, "variant": "pauses"}, partial(_score_pauses, work, seed, plain)))
    lost = must("points that loose loses to nine still seconds", mean_of(rows, "pauses", "lost_points"), "<=", 5)
    finish("pauses", options, seeds, rows, [lost], ("av",))


if __name__ == "__main__":
    main()
