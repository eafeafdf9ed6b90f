"""A covering array of run options: a few runs in which each value of an option meets each value of every other one.

`PYTHONPATH=tests python -m support.pairs` counts the pairs.
"""

import contextlib
import functools
import itertools
import random
from types import SimpleNamespace

from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.options.compatibility import EXAMPLE_PRIVACY, RunSetup, adds_noise, find_conflicts, find_sums_obstacle
from server.own_data import takes_classes
from server.runs import validation
from workloads import registry

ROUNDS, LOCAL_STEPS, REPLAY, CLIP = 3, 2, 3, 0.25
_CLIPS = {"train_clips": 17, "test_clips": 4, "batch_size": 2, "frames": 2, "local_epochs": 1}
WORKLOADS = {
    "image-classification": {"batch_size": 2, "size": 8},
    "video-classification": _CLIPS,
    "changing-world": {"size": 8, "batch_size": 100, "change": "light"},
    "tclsta": {**_CLIPS, "schedule": "together"},
    "video-captioning": {**_CLIPS, "validation_clips": 1, "max_words": 5, "captions": 1},
    "super-resolution": {"images": 8, "patches": 2, "own_patches": 1, "batch_size": 2, "size": 16, "test_size": 32}
    | {"optimizer": "muon", "augment": "false", "degradation": "some-jpeg", "regression": 0, "truth": 1, "psnr": 1},
    "interpolation": {"images": 8, "size": 16, "passes": 1},
}
"""Settings that make each workload small."""
_NOISE = {"noise": "0.001", "clip": str(CLIP)}
_PRIVACY_SETTINGS = {"dp": _NOISE, "dp-adaptive": _NOISE, EXAMPLE_PRIVACY: {"epsilon": "8"}}
BACKBONE_FILE = "tiny-resnet.safetensors"
_BACKBONE = {"backbone": BACKBONE_FILE, "augment": "false", "channels": "32", "fit": "stretch", "size": "16"}
_VIDEO_BACKBONE = {"backbone": BACKBONE_FILE, "size": "32", "rounds": str(ROUNDS), "channels": "4", "hidden": "8"}
_FINE_TUNING = {"fine_tune": "true", "recipe": "gradual", "augment": "true"}
RULE_KINDS = {
    "fedavg": ("fedavg",),
    "fedprox": ("fedprox",),
    "fedadam": ("fedadam", "fedavgm", "fedyogi", "fedadagrad"),
    "scaffold": ("scaffold",),
    "median": spec._ROBUST_STRATEGIES,
    "tree": ("tree",),
}
"""Rules of one kind run the same code outside `server/aggregation`. So only the kinds meet every other option."""
FACTORS = {
    "workload": {name: {"workload": name} for name in WORKLOADS},
    "strategy": {name: {"strategy": name} for name in RULE_KINDS},
    "codec": {
        **{name: {"codec": name} for name in spec.CODECS},
        "top-k both ways": {"codec": "top-k", "codec_settings": {"turns": "false", "down": "top-k"}},
    },
    "privacy": {name: {"privacy": name, "privacy_settings": _PRIVACY_SETTINGS.get(name, {})} for name in spec.PRIVACY},
    # `allow_other_code` changes nothing among workers with one code, so it needs no rows of its own
    "weighting": {"examples": {}, "equal": {"equal_weights": True, "allow_other_code": True}},
    "private data": {"no": {}, "yes": {"data": "own"}},
    "test data": {"no": {}, "yes": {}},
    "initial": {"no": {}, "run": {"initial": "source"}, "file": {"initial": "source.safetensors"}},
    "max-drop": {
        "no": {},
        "yes": {"max_drop": 0.01},
        "balanced": {"max_drop": 0.01, "max_drop_metric": "balanced-accuracy"},
    },
    "replay": {"no": {}, "yes": {"replay": REPLAY}},
    "late-layers": {"no": {}, "yes": {"late_layers": 1, "warm_up": 1}},
    "local-steps": {"no": {}, "yes": {"local_steps": LOCAL_STEPS}},
    "buffer": {"no": {}, "yes": {}},
    "baselines": {"no": {}, "yes": {}},
    "image network": {  # each value needs a row for each strategy, so one has several settings
        "conv3": {},
        "varied images": {"settings": {"fit": "pad", "distort": "true", "local_contrast": "true"}},
        "backbone": {"settings": _BACKBONE},
        "last stage, random head": {
            "settings": {**_BACKBONE, "stages": "3", "train_stages": "1", "spikes": "7", "start": "random"}
        },
        "fine-tuned": {"settings": {**_BACKBONE, **_FINE_TUNING, "stages": "2", "steps": "4"}},
    },
    "norm": {"weight": {}, "batch": {"settings": {"norm": "batch"}}},
    "balance": {
        "no": {},
        "yes": {"settings": {"balance_classes": "true"}},
        "smoothed labels instead": {"settings": {"label_smoothing": "0.1"}},
    },
    "precision": {"default": {}, **{name: {"settings": {"precision": name}} for name in ("fp32", "bf16")}},
}
"""For each option, its values and what they add to a run. The first value is the default."""
_LEVELS = FACTORS | {"image network": FACTORS["image network"] | {"clip": {"preset": "clip", "settings": _BACKBONE}}}
"""The preset `clip` differs from `backbone` only in its features. So it has `list_clip_rows`, and not all pairs."""
_LEVELS["strategy"] = {name: {"strategy": name} for name in spec.STRATEGIES}
FUSED_SETTINGS = {"backbone": BACKBONE_FILE, "frozen_backbone": "hog", "size": "16"}
_LEVELS["image network"]["fused"] = {"settings": FUSED_SETTINGS}
_LEVELS["image network"]["loose"] = {"settings": {"backbone": BACKBONE_FILE, "size": "16"}}
_LEVELS["image network"]["resnet18"] = {"preset": "resnet18", "settings": {"weights": BACKBONE_FILE, "width": "0.0625"}}
_LEVELS["image network"]["resnet18-counts"] = {**_LEVELS["image network"]["resnet18"], "preset": "resnet18-counts"}
_LEVELS["image network"]["last sums"] = {"settings": {"last_sums": "true"}}
_LEVELS["image network"]["perceptual"] = {"settings": {"backbone": BACKBONE_FILE}}
_LEVELS["image network"]["equal pairs"] = _LEVELS["image network"]["perceptual"]
_DEFAULTS = {factor: next(iter(levels)) for factor, levels in FACTORS.items()}
_NEEDED_UPDATES = {"krum": 5, "multi-krum": 5, "bulyan": 7}


def to_run(row):
    """The run of a row, which has a value for each factor."""
    run = spec.default_spec()
    run.preset, run.rounds, run.seed = "tiny", ROUNDS, 5
    run.settings.update({key: str(value) for key, value in WORKLOADS[row["workload"]].items()})
    for factor, level in row.items():
        run.MergeFrom(type(run)(**_LEVELS[factor][level]))
    run.workers = _NEEDED_UPDATES.get(run.strategy, 3)
    if row["buffer"] == "yes":
        run.buffer, run.workers = run.workers, run.workers + 1
    if (row["image network"], row["norm"]) == ("last sums", "batch"):
        run.settings["measure_norms"] = "true"
    if run.workload == "tclsta" and row["norm"] == "batch":  # its own small network has no batch norm
        run.settings.update({"model": "vgg9", "width": "0.02"})
    if (run.workload, row["image network"]) == ("tclsta", "varied images"):  # its own kind of variations
        run.preset = "events"
        for name in ("train_clips", "test_clips", "schedule", *FACTORS["image network"]["varied images"]["settings"]):
            del run.settings[name]
        run.settings.update({"size": "16", "channels": "4"})
    elif run.workload == "tclsta" and row["image network"] in ("fine-tuned", "fused", "loose"):
        run.preset = row["image network"]
        for name in ("train_clips", "test_clips", "schedule", "stages", "steps", "fit", "channels", "recipe"):
            run.settings.pop(name, None)
        run.settings.update({"frames": "3", "rounds": str(ROUNDS)})
    elif run.workload == "tclsta" and row["image network"] != "conv3":
        run.preset = "clip" if row["image network"] == "clip" else "pretrained"
        for name in ("train_clips", "test_clips", "stages", "train_stages", "fit", "augment"):
            run.settings.pop(name, None)
        run.settings.update(_VIDEO_BACKBONE)
    if run.workload == "video-captioning" and row["image network"] != "conv3":
        run.preset = "clip" if row["image network"] == "clip" else "pretrained"
        run.settings.update({**_VIDEO_BACKBONE, "min_count": "1", "vocabulary_size": "8", "max_words": "6"})
    if run.workload == "super-resolution" and row["image network"] != "conv3":
        for name in _LEVELS["image network"][row["image network"]]["settings"]:
            del run.settings[name]
        if row["image network"] == "backbone":
            run.preset = "pretrained"
            run.settings["backbone"] = BACKBONE_FILE
        elif row["image network"] in ("perceptual", "equal pairs"):
            run.preset = "perceptual"
            run.settings["backbone"] = BACKBONE_FILE
            for name in ("regression", "truth", "psnr"):
                del run.settings[name]
        else:
            run.preset = "fast"
        run.settings["size"] = "16"
    if (run.workload, run.preset) == ("image-classification", "clip"):
        run.settings.update({"local_epochs": "1", "lr": "0.01"})
    if run.workload == "image-classification" and not run.data:  # it has 1400 digits
        run.settings["batch_size"] = "150"
    if run.privacy == EXAMPLE_PRIVACY:
        run.settings["classes"] = "left,right"
    elif adds_noise(run) and run.data:
        with contextlib.suppress(ConfigError):  # the row is refused anyway
            run.settings.update({"classes": "left,right"} if takes_classes(registry.resolve_settings(run)) else {})
    return run


def _setup(row):
    return RunSetup(test_data=row["test data"] == "yes", baselines=row["baselines"] == "yes")


@functools.cache
def _is_valid(levels):
    row = dict(zip(FACTORS, levels, strict=True))
    if row["test data"] == "yes" and row["private data"] == "no":  # generated data bring their own
        return False
    if row["image network"] != "conv3" and row["workload"] != "image-classification":
        return False
    return row["privacy"] != EXAMPLE_PRIVACY and _is_accepted(row)  # it has `list_example_privacy_rows`


def _is_accepted(row):
    run = to_run(row)
    if adds_noise(run) and run.initial:  # the rows' initial models have learned the same data without noise
        return False
    try:
        validation.check(run, setup=_setup(row))
    except ConfigError:
        return False
    return True


def is_valid(row):
    """Whether the product accepts a row."""
    return _is_valid(tuple(row[factor] for factor in FACTORS))


def pairs_of(row):
    """The pairs of values in a row."""
    return set(itertools.combinations(row.items(), 2))


def _complete(pair):
    """A valid row with this pair and few other options; None if the pair is refused."""
    for needs in ({}, {"private data": "yes"}, {"private data": "yes", "test data": "yes"}):
        if is_valid(row := {**_DEFAULTS, **needs, **dict(pair)}):
            return row
    return None


@functools.cache
def covering_array(seed=0):
    """`rows` has each `allowed` pair at least once. The first rows have the most. `refused` are the other pairs."""
    rng = random.Random(seed)
    pairs = [
        ((one, first), (other, second))
        for one, other in itertools.combinations(FACTORS, 2)
        for first, second in itertools.product(FACTORS[one], FACTORS[other])
    ]
    allowed = [pair for pair in pairs if _complete(pair)]
    rows, uncovered, permitted = [], set(allowed), frozenset(allowed)

    def is_likely_valid(row):  # faster than `is_valid`; the run of a row that is refused fails its test
        return pairs_of(row) <= permitted and not find_conflicts(to_run(row), _setup(row), refused=True)

    while uncovered:
        # The factors with most values come first in `pairs`, and they decide how many rows there are
        start = rng.choice([pair for pair in allowed if pair in uncovered][:100])
        row = _complete(start)
        free = [factor for factor in FACTORS if factor not in dict(start)]
        for factor in rng.sample(free, len(free)) * 2:  # twice, as some values need others
            choices = [{**row, factor: level} for level in rng.sample(list(FACTORS[factor]), len(FACTORS[factor]))]
            row = next(filter(is_likely_valid, sorted(choices, key=lambda choice: -len(pairs_of(choice) & uncovered))))
        rows.append(row)
        uncovered -= pairs_of(row)
    _drop_spare_baselines(rows)
    _deal_rules(rows)
    return SimpleNamespace(rows=rows, allowed=allowed, refused=[pair for pair in pairs if not _complete(pair)])


def _deal_rules(rows):
    """The rules of a kind take turns in its rows. A rule that gets none has a plain row of its own."""
    turns = {kind: itertools.cycle(rules) for kind, rules in RULE_KINDS.items()}
    for row in rows:
        rule = next(turns[row["strategy"]])
        if is_valid({**row, "strategy": rule}):
            row["strategy"] = rule
    dealt = {row["strategy"] for row in rows}
    rows += [{**_DEFAULTS, "strategy": rule} for rule in spec.STRATEGIES if rule not in dealt]


def _drop_spare_baselines(rows):
    """Baselines train twice as much as their run. Only rows in which they meet a new value keep them."""
    met = set()
    for row in rows:
        if row["baselines"] == "yes" and met.issuperset(row.items()):
            row["baselines"] = "no"
        elif row["baselines"] == "yes":
            met.update(row.items())


def _list_rows_with(fixed, accepts=_is_accepted):
    """Rows in which these values meet each value of each other option that they accept."""
    rng, rows = random.Random(0), []
    values = [(factor, level) for factor in FACTORS if factor not in fixed for level in FACTORS[factor]]
    values = [value for value in values if value != ("privacy", EXAMPLE_PRIVACY)]
    uncovered = [value for value in values if accepts({**_DEFAULTS, **fixed, **dict([value])})]
    while uncovered:
        chosen = dict(fixed)
        for factor, level in rng.sample(uncovered, len(uncovered)):
            if factor not in chosen and accepts({**_DEFAULTS, **chosen, factor: level}):
                chosen[factor] = level
        rows.append({**_DEFAULTS, **chosen})
        uncovered = [value for value in uncovered if value not in rows[-1].items()]
    return rows


@functools.cache
def list_new_class_rows():
    """Rows for a standing run with --new-classes, which takes private data with classes, and no baselines."""
    fixed = {"workload": "image-classification", "private data": "yes", "baselines": "no"}
    videos = {**_DEFAULTS, **fixed, "workload": "tclsta"}
    pretrained = {**_DEFAULTS, **fixed, "image network": "backbone", "replay": "yes"}
    without_sums = {**videos, "image network": "last stage, random head"}
    rows = _list_rows_with(fixed, lambda row: not row["privacy"].startswith("dp") and _is_accepted(row))
    return [pretrained, videos, without_sums, *rows]


def list_renewal_rows():
    """Rows in which the sums of a burst meet each value of each option that allows them."""
    fixed = {"workload": "image-classification", "private data": "yes", "image network": "backbone"}
    fixed |= {"initial": "no", "baselines": "no"}
    rows = _list_rows_with(fixed, lambda row: _is_accepted(row) and not find_sums_obstacle(to_run(row)))
    return [*rows[:-1], {**rows[-1], "image network": "clip"}]


@functools.cache
def list_video_backbone_rows(workload):
    """Rows in which a video workload's preset `pretrained` meets each value of each option that it accepts."""
    fixed = {"workload": workload, "private data": "yes", "image network": "backbone"}
    rows = _list_rows_with(fixed)
    without_sums = {**_DEFAULTS, **fixed, "image network": "last stage, random head"}
    if workload != "tclsta":
        return rows
    # Its two presets differ only in the static summary, so they take turns
    return [*({**row, "image network": ("backbone", "clip")[n % 2]} for n, row in enumerate(rows)), without_sums]


def list_clip_rows():
    """Rows in which the preset `clip` for images meets each value of each option that it accepts."""
    return _list_rows_with({"workload": "image-classification", "private data": "yes", "image network": "clip"})


def list_clip_caption_rows():
    """Rows in which the preset `clip` of captioning meets each value of each option that it accepts."""
    return _list_rows_with({"workload": "video-captioning", "private data": "yes", "image network": "clip"})


def list_motion_rows():
    """Rows in which tclsta's preset `fine-tuned` meets each option. `fused` meets those near its sums."""
    fixed = {"workload": "tclsta", "private data": "yes", "image network": "fine-tuned"}
    fused = {**_DEFAULTS, **fixed, "image network": "fused", "balance": "yes", "replay": "yes"}
    rules = ("fedavg", "fedprox", "scaffold", "median")  # one of each kind: the others meet the same layers in images
    return [*_list_rows_with(fixed, lambda row: row["strategy"] in rules and _is_accepted(row)), fused]


def list_preset_rows(workload, preset):
    """Rows in which a preset meets each option. Of those with many values, it meets three."""
    fixed = {"workload": workload, "private data": "yes", "image network": preset}
    chosen = {
        "strategy": ("fedavg", "scaffold", "median"),
        "codec": ("dense", "int8", "low-rank"),
        "privacy": ("none", "secure-aggregation", "dp"),
    }
    return _list_rows_with(fixed, lambda row: all(row[key] in chosen[key] for key in chosen) and _is_accepted(row))


def list_event_rows():
    """Rows in which the preset `events` of tclsta meets each value of each option that it accepts."""
    return _list_rows_with({"workload": "tclsta", "private data": "yes", "image network": "varied images"})


def list_upscaler_rows():
    """Rows in which super-resolution's preset `pretrained` meets each value of each option.

    The presets `fast` and `perceptual` share its task, so they take some of its rows. So does `layout=PAIRS`.
    """
    rows = _list_rows_with({"workload": "super-resolution", "private data": "yes", "image network": "backbone"})
    fast = [{**row, "image network": "varied images"} for row in rows[:2]]
    perceptual = [{**row, "image network": "perceptual"} for row in rows[::3]]
    equal_pairs = [{**row, "image network": "equal pairs"} for row in rows[1::3]]
    return [*rows, *fast, *perceptual, *equal_pairs]


def list_example_privacy_rows():
    """Rows in which --privacy dp-examples meets each value of each option that it accepts."""
    fixed = {"workload": "image-classification", "private data": "yes", "image network": "backbone"}
    rows = _list_rows_with({**fixed, "privacy": EXAMPLE_PRIVACY})
    return [*rows, {**rows[0], "image network": "clip"}]


if __name__ == "__main__":
    array = covering_array()
    for (one, first), (other, second) in array.refused:
        print(f"refused: {one} {first}, {other} {second}")
    print(f"{len(array.rows)} runs cover {len(array.allowed)} pairs; {len(array.refused)} are refused")
