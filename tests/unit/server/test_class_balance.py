"""A head refit balances uneven classes by the totals of all workers. Without one, the user states their sizes."""

import re
from contextlib import suppress
from types import SimpleNamespace

import numpy as np
import pytest
from PIL import Image
from support.backbones import write_tiny_resnet

from neurofed import open_run, run_spec
from neurofed.cli import cli
from neurofed.errors import ConfigError, DataError
from neurofed.events.log import read_events
from neurofed.options.own_data import validate_offers
from neurofed.v1.fleet_pb2 import DataOffer
from server.own_data import advise_on_data, agree_on_data, merge_offers
from worker.data.offers import FolderWatch

CLASSES = ("cracked", "sound")


def write_classes(folder, counts, rng):
    """Noise, which is a little redder if the part is cracked."""
    for name, count, tint in zip(CLASSES, counts, (25, 0), strict=True):
        (folder / name).mkdir(parents=True, exist_ok=True)
        for _ in range(count):
            pixels = (128 + rng.normal(0, 30, (8, 8, 3)) + [tint, 0, -tint]).clip(0, 255).astype(np.uint8)
            Image.fromarray(pixels).resize((16, 16), 0).save(folder / name / f"x{rng.integers(1 << 30):x}.png")


def simulate(folder, name, options):
    command = f"simulate --workload image-classification --workers 3 --processes 1 --out {folder} --run-id {name}"
    with suppress(SystemExit):
        cli(f"{command} {options}".split(), standalone_mode=False)
    report = open_run(folder / name).report
    assert report["state"] == "completed", report["reason"]
    return report


def write_workers(folder, counts):
    rng = np.random.default_rng(0)
    for worker, of_worker in enumerate(counts):
        write_classes(folder / f"worker-{worker}", of_worker, rng)
    write_classes(folder / "test", (20, 20), rng)
    return folder


def list_events(folder, kind):
    return [getattr(event, kind) for event in read_events(folder / "events.jsonl") if event.HasField(kind)]


def read_last_accuracy(folder):
    return list_events(folder, "model_evaluated")[-1].metrics["accuracy"]


def make_workers(*counts):
    offers = [DataOffer(name="own", kind="images", examples=200, classes=CLASSES) for _ in counts]
    for offer, of_worker in zip(offers, counts, strict=True):
        offer.class_examples.update(dict(zip(CLASSES, of_worker, strict=False)))
    return [SimpleNamespace(name=f"w{n}", data={"own": offer}) for n, offer in enumerate(offers)]


def find_advised_sizes(notes):
    found = re.search(r"workload\.(?:class_sizes=)?(\S+) balances the loss", " ".join(notes))
    return found and found[1]


def advise(workers, **options):
    run = run_spec("image-classification", data="own", **{"preset": "tiny", "workers": 3, **options})
    agreed = agree_on_data(run, workers)
    assert "class_sizes" not in agreed.settings
    return find_advised_sizes(advise_on_data(run, workers, agreed.classes))


@pytest.mark.parametrize(
    ("counts", "sizes"),
    [
        ([(3, 60)] * 3, "0.05,1"),
        ([(9, 0), (0, 90), (0, 90)], "0.05,1"),
        ([(30, 60)] * 3, None),
        ([(2, 60), (60, 2), (30, 30)], None),
        ([(3, 60), (3, 60), ()], None),
        ([(3, 60)] * 2, None),
    ],
)
def test_the_advised_sizes_are_those_of_all_workers_together_and_only_if_all_tell_them(counts, sizes):
    assert advise(make_workers(*counts)) == sizes


@pytest.mark.parametrize(
    "options",
    [
        {"privacy": "dp"},
        {"preset": "pretrained"},
        {"settings": {"workload.label_smoothing": 0.1}},
        {"every_s": 1, "new_classes": True},
        {"settings": {"workload.balance_classes": True}},
        {"settings": {"workload.class-sizes": "even"}},
        {"settings": {"workload.class_sizes": "1,3"}},
    ],
)
def test_some_runs_need_no_advice_or_could_not_follow_it(options):
    assert advise(make_workers(*[(3, 60)] * 3), **options) is None


def test_stated_sizes_are_refused_in_a_run_that_adds_classes():
    with pytest.raises(ConfigError, match="--new-classes"):
        advise(make_workers(*[(3, 60)] * 3), every_s=1, new_classes=True, settings={"workload.class_sizes": "1,3"})


def test_a_relay_adds_the_counts_of_its_workers():
    assert merge_offers("own", make_workers((1, 2), (3, 4))).class_examples == {"cracked": 4, "sound": 6}
    assert not merge_offers("own", make_workers((1, 2), ())).class_examples


@pytest.mark.parametrize("count", [-1, 201])
def test_impossible_counts_are_refused(count):
    with pytest.raises(DataError, match="examples in a class"):
        validate_offers(make_workers((count, 1))[0].data.values())


@pytest.mark.parametrize("tells", ["counts", "classes", "size", "name"])
def test_a_worker_tells_its_counts_only_if_its_owner_allows_it(tmp_path, tells):
    write_classes(tmp_path, (1, 3), np.random.default_rng(0))
    watch = FolderWatch({"own": tmp_path}, tells)
    watch.look()
    assert watch.offers[0].class_examples == ({"cracked": 1, "sound": 3} if tells == "counts" else {})


def offer_many_classes(folder, names):
    for number, name in enumerate(names):
        (folder / name).mkdir()
        for copy in range(1 if number else 4):
            (folder / name / f"x{number}x{copy}.png").write_text(name)
    watch = FolderWatch({"own": folder}, "counts")
    watch.look()
    return [SimpleNamespace(name=f"w{n}", data=validate_offers(watch.offers)) for n in range(3)]


@pytest.mark.slow
def test_the_most_classes_with_the_longest_names_get_advice(tmp_path):
    workers = offer_many_classes(tmp_path, [f"{number:04}".ljust(100, "\u0436") for number in range(1000)])
    assert advise(workers) == "balance_classes=true", "their sizes would not fit a note"


def test_the_limit_of_offers_holds_the_longest_names_in_any_script():
    names = [chr(0x20000 + number) * 100 for number in range(1000)]
    offer = DataOffer(name="own", examples=1 << 30, classes=names, class_examples=dict.fromkeys(names, 1 << 20))
    assert validate_offers([offer]) == {"own": offer}


@pytest.mark.slow
def test_one_class_too_many_is_counted_and_a_list_of_classes_still_gets_its_sizes(tmp_path):
    workers = offer_many_classes(tmp_path, [f"c{number:04}" for number in range(1001)])
    with pytest.raises(ConfigError, match="2 to 1000 classes, but the workers have 1001"):
        advise(workers)
    assert advise(workers, settings={"workload.classes": "c0000,c1000"}) == "1,0.25"


@pytest.mark.slow
def test_a_preset_without_a_refit_is_balanced_only_by_the_sizes_that_it_advises(tmp_path):
    options = f"--preset tiny --rounds 2 --no-trace --data own={write_workers(tmp_path / 'parts', [(3, 60)] * 3)}"
    default = simulate(tmp_path, "default", options)
    off = simulate(tmp_path, "off", f"{options} --set workload.class_sizes=even")
    assert default["rounds"][-1]["model_sha256"] == off["rounds"][-1]["model_sha256"]
    sizes = find_advised_sizes(note.text for note in list_events(tmp_path / "default", "run_noted"))
    simulate(tmp_path, "stated", f"{options} --set workload.class_sizes={sizes}")
    assert read_last_accuracy(tmp_path / "stated") >= 0.8
    assert read_last_accuracy(tmp_path / "off") <= 0.6


@pytest.mark.slow
def test_workers_that_are_skewed_but_even_in_total_train_the_same_weights(tmp_path):
    parts = write_workers(tmp_path / "parts", [(2, 12), (12, 2), (6, 6)])
    options = f"--preset tiny --rounds 1 --no-trace --data own={parts} --set workload.last_sums=true"
    default = simulate(tmp_path, "default", options)
    off = simulate(tmp_path, "off", f"{options} --set workload.class_sizes=even")
    assert default["rounds"][-1]["model_sha256"] == off["rounds"][-1]["model_sha256"]


@pytest.mark.slow
def test_after_a_balanced_refit_the_workers_compare_models_by_the_balanced_accuracy(tmp_path):
    rng = np.random.default_rng(0)
    for worker in range(3):
        write_classes(tmp_path / f"parts/worker-{worker}", (10, 60), rng)
    backbone = write_tiny_resnet(tmp_path / "tiny.safetensors")
    settings = f"--set workload.backbone={backbone} --set workload.size=16 --set workload.stages=2"
    simulate(tmp_path, "run", f"--preset pretrained --rounds 2 --no-trace --data own={tmp_path / 'parts'} {settings}")
    (agreed,) = list_events(tmp_path / "run", "data_agreed")
    (note,) = [note for note in list_events(tmp_path / "run", "run_noted") if note.settings]
    (compared,) = list_events(tmp_path / "run", "replacement_checked")
    assert "class_sizes" not in agreed.settings
    assert "'sound' has about" in note.text
    assert (compared.score, compared.examples > 0) == ("balanced-accuracy", True)
    assert open_run(tmp_path / "run").settings().class_sizes == note.settings["class_sizes"]
