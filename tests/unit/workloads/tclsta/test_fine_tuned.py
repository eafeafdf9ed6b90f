"""TCLSTA's presets `fine-tuned`, `fused` and `kinetics`, with a tiny backbone, on drawn gestures."""

import json
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from click.testing import CliRunner
from PIL import Image
from support.backbones import write_tiny_resnet
from support.common import need
from support.decoding import record_decoding
from support.exported import list_constant_nodes, predict_alone, run_alone
from support.gestures import CLASSES, add_walker, draw_gesture, draw_scene, draw_wall, to_bytes
from support.tiny_xclip import TINY_LAYOUT, write_tiny_xclip

import neurofed
from neuro_engine.kernels.choice import is_exporting
from neuro_engine.models.pretrained.xclip.spiking import SpikingTower
from neurofed.api.exporting import write_onnx
from neurofed.api.trained_model import load_from_run
from neurofed.cli import cli
from neurofed.errors import ConfigError, UpdateError
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation
from workloads.export import tracing
from workloads.prediction import model_file
from workloads.readers.answers import join_windows
from workloads.readers.clips.changes import ChangeReader
from workloads.readers.clips.other_people import remove_bystanders, remove_passer_by
from workloads.readers.motion.change import ChangeMeter
from workloads.tclsta import WORKLOAD
from workloads.tclsta.fused.stream_weights import discount_motion, fit_stream_weights, sum_losses


def write(path, frames):
    need("av", "video")
    from support.grey_videos import write_grey

    write_grey(path, frames)
    return path


def measure(frames):
    meter = ChangeMeter()
    return np.stack([meter.measure(frame) for frame in to_bytes(frames)][1:])


@pytest.fixture(scope="module")
def parts(tmp_path_factory):
    folder = tmp_path_factory.mktemp("gestures") / "parts"
    rng = np.random.default_rng(0)
    for owner in ("worker-0", "worker-1", "worker-2", "test"):
        for label in CLASSES:
            for take in range(3):
                write(folder / owner / label / f"{take}.mp4", draw_gesture(label, *rng.integers((60, 10), (100, 16))))
    write_tiny_resnet(folder.with_name("tiny.safetensors"))
    return folder


def train(parts, preset, **settings):
    settings |= {"backbone": str(parts.with_name("tiny.safetensors")), "size": "32"}
    named = {f"workload.{name}": value for name, value in settings.items()}
    run = neurofed.run_spec("tclsta", preset=preset, workers=3, rounds=1, data="own", settings=named)
    data, options = LocalData("own", parts), simulation.SimulationOptions(3, (run.chip,))
    simulation.train(simulation.begin(parts.with_name(preset), run, options, data), options, data=data)
    return parts.with_name(preset)


@pytest.fixture(scope="module")
def motion(parts):
    return train(parts, "fine-tuned")


@pytest.fixture(scope="module")
def fused(parts):
    return train(parts, "fused", frozen_backbone=str(parts.with_name("tiny.safetensors")))


@pytest.fixture(scope="module")
def kinetics(parts):
    source = write_tiny_xclip(parts.parent)
    run = train(parts, "kinetics", frozen_backbone=str(source))
    source.unlink()
    return run


def load(run):
    return load_from_run(run.name, run.parent)


@pytest.mark.parametrize(
    ("preset", "name", "value"),
    [
        ("fine-tuned", "frames", "8"),
        ("fine-tuned", "frames", "300"),
        ("fine-tuned", "temporal", "mean"),
        ("fine-tuned", "backbone", "hog"),
        ("fine-tuned", "frozen_backbone", "true"),
        ("fused", "start", "random"),
        ("pretrained", "frozen_backbone", "hog"),
        ("small", "fine_tune", "true"),
    ],
)
def test_a_setting_that_cannot_work_is_refused(preset, name, value):
    with pytest.raises(ConfigError, match=name):
        WORKLOAD.settings(preset, {name: value})


@pytest.mark.slow
def test_a_passer_by_and_a_bystander_are_left_out_of_a_view():
    gesture = draw_gesture("up")
    alone = measure(gesture)
    assert remove_passer_by(alone, to_bytes(gesture[1:])) is None
    assert remove_bystanders(alone) is None
    beside = measure(np.maximum(gesture, draw_gesture("down", left=20)))
    np.testing.assert_array_equal(remove_bystanders(beside), alone)
    crossed = add_walker(gesture)
    kept = remove_passer_by(measure(crossed), to_bytes(crossed[1:]))
    assert kept[alone > 0].sum() > 0.7 * max(alone.sum(), kept.sum())


@pytest.mark.parametrize(("left", "other_label", "other_left"), [(82, "up", 20), (52, "down", 110)])
def test_a_second_hand_is_no_bystander(left, other_label, other_left):
    hands = np.maximum(draw_gesture("up", left), draw_gesture(other_label, other_left))
    assert remove_bystanders(measure(hands)) is None


def test_the_stream_that_knows_the_labels_gets_the_weight():
    generator = torch.Generator().manual_seed(0)
    labels = torch.arange(200) % 4
    noise = 2 * torch.randn(2, 200, 4, generator=generator)
    informed = noise[0] + 4 * torch.eye(4)[labels]
    totals = sum_losses(informed, noise[1], labels)
    motion_weight, frozen_weight = fit_stream_weights(totals)
    assert motion_weight > 4 * frozen_weight
    assert fit_stream_weights(0 * totals).tolist() == [1, 1]
    with pytest.raises(UpdateError):
        fit_stream_weights(-totals)


@pytest.mark.parametrize(("class_clips", "factor"), [([1, 1], 1 / 16), ([1, 0, 3], 1 / 4), ([100, 100], 0.9801)])
def test_motion_counts_less_if_the_classes_have_few_clips(class_clips, factor):
    weights = discount_motion(torch.tensor([2.0, 3.0]), np.array(class_clips))
    assert weights.tolist() == pytest.approx([2 * factor, 3])


@pytest.mark.slow
def test_the_engines_train_the_same_motion_stream_with_and_without_frozen_streams(motion, fused):
    for run in (motion, fused):
        final = neurofed.open_run(run).report["final"]
        assert (final["accuracy"], final["round"]) == (1, 1)
        assert all(final["cycles_by_engine"][engine] for engine in ("fp", "bp", "wg", "backbone"))
    alone, together = load(motion).weights, load(fused).weights
    for name in (name for name in alone if name.startswith("layers.stages")):
        np.testing.assert_array_equal(alone[name], together[name])
    assert together["linear.weight"].any()


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["motion", "fused", "kinetics"])
def test_a_long_video_gets_a_line_for_each_action(preset, request, tmp_path):
    run = request.getfixturevalue(preset)
    frames, ranges = draw_scene(["up", "up", "down"])
    video = write(tmp_path / "long.mp4", frames)
    with record_decoding() as stamps:
        actions = list(neurofed.predict_timeline(video, run=run))
    assert len(stamps) == len(frames)
    assert [action.label for action in actions] == ["up", "up", "down"]
    np.testing.assert_allclose([(action.start_s, action.end_s) for action in actions], ranges, atol=0.15)
    assert join_windows(*actions[:2]) is None
    assert [window.start_s for window in neurofed.predict_timeline(video, run=run, window_s=4)] == [0, 4]
    assert not list(neurofed.predict_timeline(write(tmp_path / "still.mp4", [draw_wall()] * 60), run=run))


@pytest.mark.slow
def test_xclip_is_counted_on_chip_and_host_and_does_not_know_another_scene(motion, kinetics, parts, tmp_path):
    report = neurofed.open_run(kinetics).report
    assert report["final"]["accuracy"] == 1
    assert report["final"]["backbone_j"] > neurofed.open_run(motion).report["final"]["backbone_j"]
    assert f'host-macs/inference": {TINY_LAYOUT.count_host_macs(8)}' in json.dumps(report)
    files = [parts / "worker-0/up/0.mp4", write(tmp_path / "negative.mp4", 255 - to_bytes(draw_gesture("up")))]
    model_file.write(load(kinetics), tmp_path / "model.safetensors")
    known, negative = neurofed.predict(files, model=tmp_path / "model.safetensors")
    assert (known.label, known.unknown, negative.unknown) == ("up", False, True)
    assert known.energy_j > neurofed.predict(files[:1], run=motion)[0].energy_j


@pytest.mark.slow
def test_evaluate_scores_the_actions_against_a_table(motion, tmp_path):
    frames, ranges = draw_scene(["up", "down", "down", "up", "up"])
    write(tmp_path / "long.mp4", frames)
    labels = ["up", "down", "up", "a class that the model lacks"]  # the third is wrong, and the fifth is missing
    lines = [f"long.mp4,{start},{end},{label}\n" for (start, end), label in zip(ranges, labels, strict=False)]
    (tmp_path / "labels.csv").write_text("".join(["file,start,end,label\n", *lines]))
    actions = neurofed.evaluate(tmp_path, run=motion).to_json()["actions"]
    assert (actions["labelled"], actions["found"], actions["right"]) == (3, 4, 2)


@pytest.mark.slow
def test_a_loose_clip_gets_advice_from_a_model_of_tight_ones(motion, tmp_path):
    video = write(tmp_path / "up/loose.mp4", draw_scene(["up", "down"])[0])
    write(tmp_path / "down/loose.mp4", draw_scene(["down", "up"])[0])
    assert "to search it for actions" in neurofed.predict([video], run=motion)[0].warning
    assert any("--preset loose" in warning.text for warning in neurofed.evaluate(tmp_path, run=motion).warnings)


@pytest.mark.slow
def test_the_model_looks_past_a_passer_by_and_does_not_know_a_still_clip(motion, tmp_path):
    clips = {label: add_walker(draw_gesture(label)) for label in CLASSES} | {"still": [draw_wall()] * 8}
    files = [write(tmp_path / f"{name}.mp4", frames) for name, frames in clips.items()]
    *gestures, still = neurofed.predict(files, run=motion)
    assert [(gesture.label, gesture.unknown) for gesture in gestures] == [(label, False) for label in CLASSES]
    assert still.unknown
    assert [one.is_still for one in (*gestures, still)] == [False, False, True]


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["motion", "fused", pytest.param("kinetics", marks=pytest.mark.drill)])
def test_a_model_file_predicts_offline(preset, request, parts, tmp_path, monkeypatch):
    run = request.getfixturevalue(preset)
    clip = parts / "test/up/0.mp4"
    (expected,) = neurofed.predict([clip], run=run)
    model_file.write(load(run), tmp_path / "model.safetensors")
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    monkeypatch.setenv("NEUROFED_FROZEN_CACHE", str(tmp_path / "empty"))
    command = ["predict", clip, "--model", tmp_path / "model.safetensors", "--attention", tmp_path, "--json"]
    answer = json.loads(subprocess.check_output([sys.executable, "-m", "neurofed", *command]))
    assert answer["classes"][0] == {"class": "up", "confidence": pytest.approx(expected.confidence)}
    assert Path(answer["picture"]).name == "-".join([*clip.parent.parts[-2:], clip.stem, "as-up.png"])
    with Image.open(answer["picture"]) as picture:
        assert picture.width >= 2 * picture.height  # the frame, and the square view


@pytest.mark.slow
def test_onnx_has_the_answers_of_the_motion_stream(motion, parts, tmp_path):
    runtime = need("onnxruntime", "onnx")
    write_onnx(model := load(motion), path := tmp_path / "model.onnx")
    files = sorted(parts.glob("test/*/*.mp4"))
    changes = np.stack([ChangeReader.from_settings(model.settings)(file)[0] for file in files])
    confidences, unknown_scores = runtime.InferenceSession(path).run(None, {"changes": changes})
    expected = neurofed.predict(files, run=motion)
    np.testing.assert_allclose(confidences[:, 1], [dict(one.scores)["up"] for one in expected], atol=0.02)
    np.testing.assert_allclose(unknown_scores, [one.unknown_score for one in expected], rtol=0.1)


def run_towers_in_onnx(monkeypatch):
    """The last bits of torch's floats flip other spikes in X-CLIP than those of ONNX Runtime, on some processors."""
    runtime, forward = need("onnxruntime", "onnx"), SpikingTower.forward

    def run(tower, clips):
        if is_exporting():
            return forward(tower, clips)
        for layer in tower.children():
            layer.unpack_for_export()
        session = runtime.InferenceSession(tracing._export(tower, (clips,), input_names=["clips"]))
        return torch.from_numpy(session.run(None, {"clips": clips.numpy()})[0])

    monkeypatch.setattr(SpikingTower, "forward", run)


@pytest.mark.slow
@pytest.mark.parametrize("preset", ["fused", "kinetics"])
def test_an_export_chooses_the_view_and_finds_the_actions_without_neurofed(preset, request, monkeypatch, tmp_path):
    run = request.getfixturevalue(preset)
    folder = write_onnx(load(run), tmp_path / "model.onnx").folder  # its own check compares with torch's tower
    assert list_constant_nodes(folder) == []
    run_towers_in_onnx(monkeypatch)
    crossed = write(tmp_path / "crossed.mp4", add_walker(draw_gesture("up")))
    assert len(ChangeReader.from_settings(load(run).settings)(crossed)) > 1
    files = [crossed, write(tmp_path / "long.mp4", draw_scene(["up", "down", "up"])[0])]
    expected = [window for file in files for window in neurofed.predict_timeline(file, run=run)]
    for answer, window in zip(predict_alone(folder, *files), expected, strict=True):
        assert answer.get("start_s") == pytest.approx(window.start_s, abs=1e-3)
        assert answer["classes"][0] == {"class": window.label, "confidence": pytest.approx(window.confidence, abs=0.01)}
        assert answer["unknown_score"] == pytest.approx(window.unknown_score, rel=0.02)


@pytest.mark.slow
def test_an_export_prints_the_lines_of_predict_and_pins_opencv(fused, tmp_path):
    folder = write_onnx(load(fused), tmp_path / "model.onnx").folder
    still = write(tmp_path / "still.mp4", np.stack([draw_gesture("up")[0]] * 30))
    long = write(tmp_path / "long.mp4", draw_scene(["up", "down", "up"])[0])
    for arguments in ([still, long], ["--window=1", long]):
        ours = CliRunner().invoke(cli, ["predict", "--run", str(fused), *map(str, arguments)]).stdout
        theirs = run_alone(folder, *arguments).stdout
        assert re.sub(r"[\d.]+ %", "", theirs) == re.sub(r"[\d.]+ %", "", ours) != ""
        assert still not in arguments or f"{still}: unknown (nothing moves)" in theirs
    major = need("cv2", "video").__version__.split(".")[0]
    assert f"opencv-python-headless~={major}." in (folder / "requirements.txt").read_text()
