"""Captioning on a pretrained backbone, with a tiny ResNet and a tiny CLIP."""

import json
import os
import subprocess
import sys

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from click.testing import CliRunner
from sklearn.linear_model import Ridge
from support.backbones import write_tiny_resnet
from support.common import need
from support.tiny_clip import write_tiny_clip

import neurofed
from neurofed import metrics
from neurofed.cli import cli
from neurofed.errors import ConfigError, UpdateError
from neurofed.events.log import fold_log
from neurofed.options import spec
from neurofed.options.compatibility import RunSetup
from neurofed.report.lines import format_round
from worker.trainer import Trainer
from workloads.data.captions import read_captions
from workloads.own_data import Example, OwnData, list_examples
from workloads.pretrained import frozen
from workloads.pretrained.settings import open_text_tower
from workloads.registry import require_no_conflict, resolve_settings
from workloads.training.parameters import state_arrays
from workloads.video_captioning import WORKLOAD
from workloads.video_captioning.clips.regions import find_map_regions, pool_boxes
from workloads.video_captioning.pretrained import caption_embeddings
from workloads.video_captioning.pretrained.features import describe_maps, read_trajectories, stack_features
from workloads.video_captioning.text.vocabulary import Vocabulary

av = need("av", "video")
COLOURS = {"red": (220, 40, 40), "green": (40, 200, 50), "blue": (40, 50, 220)}
SMALL = {"size": "64", "frames": "2", "channels": "16", "hidden": "16", "min_count": "2", "vocabulary_size": "20"}


def write_clip(path, frames):
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w") as container:
        stream = container.add_stream("ffv1", rate=2)
        stream.width = stream.height = 32
        for pixels in frames:
            container.mux(stream.encode(av.VideoFrame.from_ndarray(pixels.astype(np.uint8), format="rgb24")))
        container.mux(stream.encode())


def write_clips(folder, colours, seed):
    """Clips of a noisy colour, which their captions name. The last of each colour is a test clip."""
    rng, rows = np.random.default_rng(seed), []
    for colour in colours:
        for n in range(7):
            name = f"{'test' if n == 6 else 'train'}/{colour}{seed}{n}.avi"
            write_clip(folder / name, rng.normal(COLOURS[colour] + rng.normal(0, 8, 3), 9, (2, 32, 32, 3)).clip(0, 255))
            rows.append(f"{name},the wall is {colour}")
    (folder / "captions.csv").write_text("\n".join([*rows, f"train/{colours[0]}{seed}0.avi,the wall of mrs{seed}"]))


@pytest.fixture(scope="module")
def parts(tmp_path_factory):
    """Each worker has one colour, and so one word, to itself."""
    folder = tmp_path_factory.mktemp("parts")
    for n, colour in enumerate(COLOURS):
        write_clips(folder / f"worker-{n}", [colour], n)
    write_clips(folder / "test", list(COLOURS), 9)
    return folder


@pytest.fixture(scope="module")
def values(tmp_path_factory):
    source = str(write_tiny_resnet(tmp_path_factory.mktemp("backbone") / "tiny.safetensors"))
    return {**SMALL, "backbone": frozen.pin(WORKLOAD.settings("pretrained", {"backbone": source}), "backbone")}


def simulate(parts, values, out, *options, preset="pretrained"):
    settings = [word for name, value in values.items() for word in ("--set", f"workload.{name}={value}")]
    common = ["--workload", "video-captioning", "--preset", preset, "--data", f"clips={parts}", "--out", str(out)]
    return CliRunner().invoke(cli, ["simulate", *common, "--run-id", "walls", *settings, *options])


@pytest.fixture(scope="module")
def runs(parts, values, tmp_path_factory):
    out = tmp_path_factory.mktemp("runs")
    done = simulate(parts, values | {"local_epochs": "6"}, out, "--clients", "3", "--rounds", "4")
    assert done.exit_code == 0, done.output
    return out


def ask(*arguments):
    done = CliRunner().invoke(cli, [*map(str, arguments), "--json"])
    assert done.exit_code == 0, done.output
    return [json.loads(line) for line in done.stdout.splitlines()]


def prepare(values, folder, preset="pretrained", **changes):
    task = WORKLOAD.prepare(WORKLOAD.settings(preset, values | changes), 0)
    task.use_own_data(OwnData(folder, list_examples(folder, task.settings.takes)))
    return task


def sum_up(task, workers):
    model = task.build_model()
    for step in range(3):
        task.apply_totals(model, step, sum(one.compute_sums(model, step, 0, 1, lambda *_: None) for one in workers))
    return model


@pytest.mark.slow
def test_workers_learn_each_others_words_and_rounds_show_it(runs):
    run = neurofed.open_run(runs / "walls")
    scores = run.report["final"]["metrics"]
    assert run.report["headline"] == "cider"
    assert scores[metrics.DIFFERENT_CAPTIONS] == 3
    assert scores["cider"] > 2 * scores[metrics.CONSTANT_CIDER]
    assert scores["host-macs/training"] > scores["host-macs/inference"] > 0
    assert 0 < run.report["final"]["backbone_j"] < run.report["final"]["energy_j"]
    snapshot = fold_log(runs / "walls/events.jsonl")
    assert "3 different captions" in format_round(snapshot, snapshot.rounds[-1])


@pytest.mark.slow
def test_a_model_file_has_its_words_and_its_backbone(runs, parts, tmp_path):
    file, clips = tmp_path / "model.safetensors", sorted((parts / "test/test").iterdir())
    assert CliRunner().invoke(cli, ["export", "walls", "--out", str(runs), "--model", str(file)]).exit_code == 0
    write_clip(tmp_path / "stripes.avi", np.tile(np.repeat([0, 255], 4)[:, None], (2, 32, 4, 3)))
    *known, stripes = ask("predict", *clips, tmp_path / "stripes.avi", "--model", file)
    assert [answer["caption"] for answer in known] == [f"the wall is {colour}" for colour in sorted(COLOURS)]
    assert "unlike those of the training" in stripes["warning"]
    scores = neurofed.open_run(runs / "walls").report["final"]["metrics"]
    evaluated = CliRunner().invoke(cli, ["evaluate", str(parts / "test"), "--model", str(file)])
    assert f"{scores['cider']:.3f}" in evaluated.output


@pytest.mark.slow
def test_caption_takes_boxes_and_windows(runs, parts, tmp_path):
    clip, boxes = parts / "test/test/red96.avi", tmp_path / "boxes.txt"
    boxes.write_text("1,-1,2,2,12,12,0.9\n2,-1,4,2,12,12,0.9\n")
    pictures = []
    for options in ((), ("--boxes", boxes)):
        (answer,) = ask("caption", clip, "--run", "walls", "--out", runs, "--picture", tmp_path / "a.png", *options)
        assert answer["caption"] == "the wall is red"
        pictures.append((tmp_path / "a.png").read_bytes())
    assert pictures[0] != pictures[1]
    write_clip(
        tmp_path / "long.avi", np.repeat([COLOURS["red"], COLOURS["blue"]], 2 * 32 * 32, 0).reshape(4, 32, 32, 3)
    )
    windows = ask("caption", tmp_path / "long.avi", "--run", "walls", "--out", runs, "--window", 1, "--boxes", boxes)
    assert [window["caption"] for window in windows] == ["the wall is red", "the wall is blue"]
    assert "has no box" in windows[1]["warning"]


@pytest.mark.slow
def test_a_prediction_costs_the_backbone_too(values, parts):
    task = prepare(values, parts / "worker-0")
    reading, trace = task.file_answer({}), task.trace_backbone(0, 1)
    whole, network = type(trace)(), reading.complete(sum_up(task, [task]).eval())
    with network.recording(whole):
        reading.answer(network, parts / "test/test/red96.avi")
    assert set(whole.layers) == {*trace.layers, "descriptors"}


@pytest.mark.slow
def test_the_sums_give_the_words_and_the_ridge_regression_of_all_clips(values, parts):
    workers = [prepare(values, parts / f"worker-{n}") for n in range(3)]
    model = sum_up(workers[0], workers)
    words = model.lexicon.vocabulary.words
    assert words == ("the", "wall", "is", "blue", "green", "red", "of"), "each name occurs only once"
    clips = [clip for worker in workers for clip in worker.data.train.read(range(6))]
    x = model.statistics(model.split_inputs(stack_features([clip.frames for clip in clips])).means.mean(0))
    y = torch.tensor([np.mean(["red" in caption for caption in clip.captions]) for clip in clips]).float()
    expected = torch.linalg.solve(x.T @ x + x.shape[1] * torch.eye(x.shape[1]), x.T @ (y - y.mean())) * np.log(18 / 7)
    torch.testing.assert_close(model.lexicon.prior[4 + words.index("red")].float(), expected, atol=1e-3, rtol=0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"order": "frames"},
        {"order": "unordered", "vlad": "false"},
        {"order": "backward", "attend": "false", "geometry": "false"},
    ],
)
def test_a_round_trains_all_but_the_constants_and_can_be_repeated(values, parts, changes):
    settings = {f"workload.{name}": value for name, value in (values | changes).items()}
    run = neurofed.run_spec("video-captioning", preset="pretrained", data="clips", settings=settings)
    trainer, folder = Trainer(spec.to_run_config(run), run.chip), parts / "test"
    trainer.use_own_data(OwnData(folder, list_examples(folder, trainer.layout)))
    model = sum_up(trainer.task, [trainer.task])
    before = state_arrays(model)
    after, again = (trainer.train(before, 0, 1, 1, lambda *_: None).arrays for _ in range(2))
    np.testing.assert_equal(after, again)
    unchanged = {name for name in before if np.array_equal(before[name], after[name])}
    # A random backbone finds only one region in a frame, so there is no choice between objects.
    assert {name for name in unchanged if ".over_objects." not in name} == set(trainer.task.constant_names(model))


@pytest.mark.slow
def test_a_published_data_set_has_its_own_words_and_says_what_it_leaves_out(values, parts, tmp_path, caplog):
    (tmp_path / "YouTubeClips").symlink_to(parts / "test/train")
    for split in ("train", "val", "test"):
        lines = [f"{colour}9{n}\tthe wall is {colour}\n" for colour in COLOURS for n in range(2)]
        (tmp_path / f"sents_{split}_lc_nopunc.txt").write_text("".join(lines))
    changes = {"data": "msvd", "folder": str(tmp_path), "test_clips": "5"}
    task = WORKLOAD.prepare(WORKLOAD.settings("pretrained", values | changes), 0)
    assert "1 of 6 test clips are not used" in caplog.text
    model = sum_up(task, [task])
    assert set(model.lexicon.vocabulary.words) == {"the", "wall", "is", *COLOURS}
    assert task.caption(state_arrays(model), task.evaluate(model), "test:4").references == ("the wall is blue",)


def test_a_changed_table_of_captions_is_read_again(tmp_path):
    (tmp_path / "a.avi").write_text("a clip")
    for colour in ("red", "tan"):
        (tmp_path / "captions.csv").write_text(f"a.avi,the wall is {colour}")
        assert read_captions(tmp_path, [Example("a.avi", "", unit="a")]) == {"a.avi": [("the", "wall", "is", colour)]}


@pytest.mark.slow
def test_without_sums_a_run_needs_a_file_of_words(values, parts, tmp_path):
    refused = simulate(parts, values, tmp_path / "robust", "--clients", "3", "--rounds", "1", "--strategy", "median")
    assert refused.exit_code != 0
    assert "set workload.vocabulary" in refused.output + str(refused.exception)
    Vocabulary(("the", "wall", "is", *COLOURS)).save(tmp_path / "words.json")
    with_file = values | {"vocabulary": tmp_path / "words.json"}
    noise = ("--privacy", "dp", "--set", "privacy.noise=0.001", "--set", "privacy.clip=1")
    done = simulate(parts, with_file, tmp_path, "--clients", "3", "--rounds", "1", *noise)
    assert done.exit_code == 0, done.output
    (answer,) = ask("predict", parts / "test/test/red96.avi", "--run", "walls", "--out", tmp_path)
    assert set(answer["caption"].split()) <= {"the", "wall", "is", *COLOURS}


@pytest.mark.parametrize("options", [{"privacy": "dp"}, {"strategy": "median"}, {"buffer": 2}])
@pytest.mark.parametrize("preset", ["pretrained", "clip"])
def test_options_without_sums_are_refused_at_once(preset, options):
    run = neurofed.run_spec("video-captioning", preset=preset, data="clips")
    run.MergeFrom(type(run)(**options))
    with pytest.raises(ConfigError, match=r"set workload\.vocabulary"):
        require_no_conflict(run, resolve_settings(run), RunSetup())
    run.settings["vocabulary"] = "words.json"
    require_no_conflict(run, resolve_settings(run), RunSetup())


@pytest.mark.parametrize(
    ("preset", "changes"),
    [
        ("small", {"vlad": "false"}),
        ("pretrained", {"seen": "32"}),
        ("pretrained", {"vocabulary_sha256": "00"}),
        ("small", {"text_tower": "timm/resnet50_clip.openai"}),
    ],
)
def test_settings_without_an_effect_are_refused(preset, changes):
    with pytest.raises(ConfigError, match=f"setting '{next(iter(changes))}'"):
        WORKLOAD.settings(preset, changes)


def test_regions_of_maps_are_linked_by_their_channels(values):
    maps = np.zeros((2, 16, 4, 4), np.float32)
    maps[0, 0, :2, :2], maps[0, 1, 3, 1:] = 9, 4
    maps[1, 0, 1:3, :2], maps[1, 1, 3, 1:] = 1, 4
    regions = find_map_regions(maps, 3, 64)
    assert regions.present.tolist() == [[True, True, False]] * 2
    assert regions.boxes[:, 0].tolist() == [[0, 0, 32, 32], [16, 48, 64, 64]], "the strongest first"
    settings = WORKLOAD.settings("pretrained", values)
    inputs = (
        WORKLOAD.prepare(settings, 0).build_model().split_inputs(stack_features([describe_maps(maps, None, settings)]))
    )
    assert (64 * read_trajectories(inputs, "forward").boxes[:, 0]).tolist() == [[0, 0, 32, 32], [0, 16, 32, 48]]
    assert (64 * read_trajectories(inputs, "backward").boxes[:, 0]).tolist() == [[16, 48, 64, 64]] * 2
    halves = pool_boxes(maps, np.float32([[[0.125, 0, 1, 0.5]]] * 2), 2)[0, 0, :, :, 0]
    np.testing.assert_allclose(halves, [[9 * 1.5 / 1.75, 0]] * 2, rtol=1e-6)


@pytest.fixture(scope="module")
def clip_values(tmp_path_factory):
    source = str(write_tiny_clip(tmp_path_factory.mktemp("clip")))
    settings = WORKLOAD.settings("clip", {"backbone": source, "text_tower": source})
    return SMALL | {name: frozen.pin(settings, name) for name in ("backbone", "text_tower")}


@pytest.mark.drill
@pytest.mark.slow
def test_a_model_file_of_clip_captions_offline_without_the_text_tower(clip_values, parts, tmp_path):
    done = simulate(
        parts,
        clip_values | {"local_epochs": "12", "lr": "0.02"},
        tmp_path,
        "--clients",
        "3",
        "--rounds",
        "4",
        preset="clip",
    )
    assert done.exit_code == 0, done.output
    file, clips = tmp_path / "alone/model.safetensors", sorted((parts / "test/test").iterdir())
    file.parent.mkdir()
    assert CliRunner().invoke(cli, ["export", "walls", "--out", str(tmp_path), "--model", str(file)]).exit_code == 0
    assert frozen.read(WORKLOAD.settings("clip", clip_values), "text_tower") not in file.read_bytes()
    offline = os.environ | {"NEUROFED_FROZEN_CACHE": str(tmp_path / "empty"), "HF_HUB_OFFLINE": "1"}
    command = [sys.executable, "-m", "neurofed", "predict", *clips, "--model", file, "--json"]
    answers = subprocess.run(command, env=offline, cwd=file.parent, capture_output=True, check=True).stdout.splitlines()
    assert [json.loads(line)["caption"] for line in answers] == [f"the wall is {colour}" for colour in sorted(COLOURS)]


@pytest.mark.slow
def test_the_sums_give_the_means_of_the_embeddings_and_a_prior_from_their_mixes(clip_values, parts):
    workers = [prepare(clip_values, parts / f"worker-{n}", "clip") for n in range(3)]
    model, tower = sum_up(workers[0], workers), open_text_tower(workers[0].settings)
    clips = [clip for worker in workers for clip in worker.data.train.read(range(6))]
    owners, texts = zip(*((n, " ".join(words)) for n, clip in enumerate(clips) for words in clip.captions), strict=True)
    images = F.normalize(model.split_inputs(stack_features([clip.frames for clip in clips])).embeddings.mean(0))
    captions, owners = tower.embed(texts), torch.tensor(owners)
    torch.testing.assert_close(model.clip_mean.mean, images.mean(0), atol=1e-4, rtol=0)
    torch.testing.assert_close(model.caption_mean.mean, captions.mean(0), atol=1e-3, rtol=0)
    mixes = F.normalize(F.normalize(images - images.mean(0))[owners] + F.normalize(captions - captions.mean(0)))
    x, y = mixes.shape[1] ** 0.5 * mixes.numpy(), ["red" in text for text in texts]
    ridge = Ridge(alpha=x.shape[1]).fit(x, y, sample_weight=1 / owners.bincount()[owners].numpy())
    found = model.lexicon.prior[4 + model.lexicon.vocabulary.words.index("red")]
    np.testing.assert_allclose(found, ridge.coef_ * np.log(18 / 7), atol=2e-3)
    with pytest.raises(UpdateError, match="wrong feature statistics"):
        model.clip_mean.apply_totals(np.append(np.full(x.shape[1], 1 << 15), 1))


@pytest.mark.slow
def test_each_caption_trains_with_its_own_embedding_which_is_computed_once(clip_values, tmp_path, monkeypatch):
    write_clips(tmp_path, ["red"], 0)
    first = prepare(clip_values, tmp_path, "clip")
    model, tower = sum_up(first, [first]), open_text_tower(first.settings)
    monkeypatch.setattr(caption_embeddings, "open_text_tower", lambda _: pytest.fail("it is loaded again"))
    task = prepare(clip_values, tmp_path, "clip")
    task.vocabulary = Vocabulary(("the", "wall", "is", "red", "of", "mrs0"))
    batch = task.collate(task.data.train.read(range(6)), np.random.default_rng(0))
    texts = [" ".join(task.vocabulary.decode(row)) for row in batch.targets.flatten(0, 1).tolist()]
    assert len(set(texts)) == 2
    found = batch.inputs[0, :, model.feature_count : -batch.targets[0].numel()].reshape(len(texts), -1)
    torch.testing.assert_close(found, tower.embed(texts), atol=1e-3, rtol=0)
    monkeypatch.undo()
    (tmp_path / "captions.csv").write_text("train/red00.avi,a dark wall")
    changed = prepare(clip_values, tmp_path, "clip").embed_captions(0)
    torch.testing.assert_close(changed, tower.embed(["a dark wall"]), atol=1e-3, rtol=0)


@pytest.mark.slow
def test_a_text_tower_is_refused_with_a_plain_resnet(values, clip_values):
    with pytest.raises(ConfigError, match="'text_tower' needs a backbone of CLIP"):
        WORKLOAD.prepare(WORKLOAD.settings("clip", clip_values | values), 0).build_model()
