"""TCLSTA's preset `loose`: its sums on made-up features, and runs with a tiny backbone on drawn gestures."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from click.testing import CliRunner
from PIL import Image
from support.backbones import write_tiny_resnet
from support.common import need
from support.gestures import CLASSES, draw_gesture, draw_wall

import neurofed
from neurofed import metrics
from neurofed.api.exporting import write_onnx
from neurofed.api.trained_model import load_from_run
from neurofed.cli import cli
from neurofed.errors import ConfigError, DataError, UpdateError
from neurofed.local_fleet import LocalData
from neurofed.simulation import run as simulation
from workloads.own_data import OwnData, list_examples
from workloads.prediction import STILL_WARNING
from workloads.readers.clips.windows import PARTS, PREDICTION_WINDOWS, WINDOWS, WindowReader
from workloads.tclsta import WORKLOAD
from workloads.tclsta.advice import advise_after_poor_run
from workloads.tclsta.loose import sums
from workloads.tclsta.loose.model import HEADS, WindowClassifier
from workloads.tclsta.loose.windows import spread_over_parts
from workloads.training.parameters import load_state, state_arrays

FEATURES, NAMES = 24, "abcd"


def make_clips(count, seed):
    """A window has the mean of its parts. Two parts show the class, and the others the patterns of no class."""
    patterns = torch.rand(12, FEATURES, generator=torch.Generator().manual_seed(0))
    rng = np.random.default_rng(seed)
    clips, places = [], rng.integers(PARTS - 1, size=count)
    for number, place in enumerate(places):
        parts = patterns[rng.integers(len(NAMES), len(patterns), PARTS)]
        parts[place : place + 2] = patterns[number % len(NAMES)]
        features = torch.stack([parts[start:end].mean(0) for start, end in WINDOWS])
        features += torch.tensor(rng.uniform(0, 0.4, features.shape))
        clips.append(sums.Clip(features, number % len(NAMES)))
    return clips, places


def fit(*workers):
    model = WindowClassifier(torch.nn.Identity(), FEATURES, 4, NAMES).eval()
    for step in range(len(sums.list_sizes(model))):
        totals = sum(sums.compute_sums(model, step, ([clip] for clip in clips)) for clips in workers)
        sums.apply_totals(model, step, totals)
    return model


def to_input(clips):
    return torch.stack([clip.features[:PREDICTION_WINDOWS].flatten() for clip in clips])[None]


@torch.no_grad()
def test_the_classes_of_whole_clips_teach_the_attention_where_to_look():
    model = fit(make_clips(80, 1)[0])
    clips, places = make_clips(80, 2)
    labels = torch.tensor([clip.label for clip in clips])
    assert (model(to_input(clips)).argmax(1) == labels).float().mean() > 0.85
    features = model.extract_windows(to_input(clips))
    attended = np.array([spread_over_parts(model.attend(clip[None])).argmax() for clip in features])
    assert np.mean(abs(attended - places - 0.5) <= 1.5) > 0.85


@torch.no_grad()
def test_clips_of_several_spans_train_and_get_attention_in_the_span_of_their_action():
    def add_filler_before(clip):
        return clip._replace(features=torch.stack([filler, clip.features], 1).flatten(0, 1))

    clips, _ = make_clips(60, 1)
    filler = torch.stack([clip.features for clip in clips]).mean(0)
    mixed = [*clips[:20], *map(add_filler_before, clips[20:])]
    model = fit(mixed)
    attended, _, labels = sums._predict_left_out(model, mixed[12:28])
    assert (attended.argmax(1) == labels).float().mean() > 0.8
    new, places = make_clips(20, 2)
    features = [add_filler_before(clip).features[None, : 2 * PREDICTION_WINDOWS] for clip in new]
    parts = np.array([spread_over_parts(model.attend(clip)).argmax() for clip in features])
    assert np.mean(abs(parts - PARTS - places - 0.5) <= 1.5) > 0.8


def test_the_partition_does_not_change_the_model():
    clips, _ = make_clips(24, 1)
    np.testing.assert_equal(state_arrays(fit(clips)), state_arrays(fit(clips[:5], clips[:4:-1])))


def solve_ridge(model, clips, weights):
    rows = torch.cat([model.statistics(clip.features) for clip in clips]).double()
    rows = torch.nn.functional.pad(rows, (0, 1), value=1)
    targets = torch.cat([own[:, None] * torch.eye(4)[clip.label] for clip, own in zip(clips, weights, strict=True)])
    ridge = torch.diag(torch.tensor([0.3 * float(model.statistics.examples)] * FEATURES + [0.0]))
    solution = torch.linalg.solve(rows.T @ rows + ridge, rows.T @ targets.double())
    return solution[:-1].T.float(), solution[-1].float(), (rows @ solution).std(0, correction=0).float()


@torch.no_grad()
def test_weighted_sums_give_the_ridge_regression_and_clips_are_left_out_of_it():
    clips, _ = make_clips(24, 1)
    model = fit(clips)
    weights = [sums.weigh_windows(model, clip, HEADS - 2) for clip in clips]
    found = model.ridge_weights[:, -1], model.ridge_biases[:, -1], model.deviations[:, -1]
    torch.testing.assert_close(found, solve_ridge(model, clips, weights), atol=5e-4, rtol=0.01)
    weight, bias, _ = solve_ridge(model, clips[4:], weights[4:])
    windows = model.statistics(to_input(clips[:4]).view(4, PREDICTION_WINDOWS, -1))
    scores = (windows @ weight.T + bias - model.ridge_biases[:, -1]) / model.deviations[:, -1]
    torch.testing.assert_close(sums._predict_left_out(model, clips[:4])[0], model.pool(scores), atol=0.02, rtol=0.01)


@torch.no_grad()
def test_left_out_clips_calibrate_the_confidence_and_the_detector():
    clips, _ = make_clips(120, 1)
    model = fit(clips)
    sums.apply_validation(model, sums.compute_validation_sums(model, [clips[:40], clips[40:80], clips[80:]]))
    new, _ = make_clips(400, 2)
    logits, unknown_scores = model.classify(to_input(new))
    accuracy = (logits.argmax(1) == torch.tensor([clip.label for clip in new])).float().mean()
    assert logits.softmax(1).amax(1).mean() == pytest.approx(min(accuracy, 0.95), abs=0.05)
    assert 0 < (unknown_scores > 1).float().mean() < 0.1
    assert (model.classify(1.5 - to_input(new))[1] > 1).all()


def test_sums_on_trained_stages_keep_the_choice_of_windows_and_the_factors():
    model = fit(make_clips(24, 1)[0])
    model.scale_logits(2)
    before = {name: tensor.clone() for name, tensor in model.state_dict().items()}
    sums.apply_totals(model, 0, sums.compute_sums(model, 0, [make_clips(24, 2)[0]]), is_trained=True)
    kept = {name for name, tensor in model.state_dict().items() if tensor.equal(before[name])}
    assert {"choice_weights", "head_factors"} <= kept
    assert "layers.readout.weight" not in kept


def test_impossible_weighted_sums_are_refused():
    model = fit(make_clips(8, 1)[0])
    for value in (-1, 1 << 40):
        with pytest.raises(UpdateError):
            sums.apply_totals(model, sums.FIRST_WEIGHTED_STEP, np.full(model.statistics.weighted_size, value))


@pytest.mark.parametrize(("name", "value"), [("fine_tune", "true"), ("frozen_backbone", "hog"), ("frames", "8")])
def test_a_setting_that_cannot_work_is_refused(name, value):
    with pytest.raises(ConfigError, match=name):
        WORKLOAD.settings("loose", {name: value})


@pytest.mark.parametrize(("accuracy", "clip_s", "advises"), [(0.3, 10, True), (0.9, 10, False), (0.3, 3, False)])
def test_a_poor_run_on_long_clips_gets_advice(accuracy, clip_s, advises):
    advice = advise_after_poor_run({}, {metrics.ACCURACY: accuracy, metrics.CLIP_S: clip_s})
    assert ("--preset loose" in advice and "labels.csv" in advice) == advises


def write(path, frames, **options):
    need("av", "video")
    from support.grey_videos import write_grey

    write_grey(path, frames, **options)
    return path


@pytest.mark.parametrize(
    ("preset", "frames", "advises"), [("fine-tuned", 20, True), ("fine-tuned", 8, False), ("loose", 20, False)]
)
def test_the_check_advises_on_long_clips(tmp_path, preset, frames, advises):
    for label in CLASSES:
        write(tmp_path / label / "a.mp4", np.resize(draw_gesture(label)[:, ::4, ::4], (frames, 32, 44)), rate=2)
    options = ["--workload=videos", f"--preset={preset}", "--set=workload.size=16", "--set=workload.frames=3"]
    assert ("give its times" in CliRunner().invoke(cli, ["data", "check", str(tmp_path), *options]).output) == advises


def draw_loose(label, place):
    """The hand moves sideways in three of four pieces."""
    sideways = np.stack([draw_wall()] * 16)
    for step, frame in enumerate(sideways):
        frame[50:62, 50 + 4 * step :][:, :12] = 230
    pieces = [sideways, sideways[::-1], sideways]
    pieces.insert(place, draw_gesture(label))
    return np.concatenate(pieces)[:, ::2, ::2]


def add_pauses(frames, seconds):
    """Still frames with sensor noise at both ends."""
    noise = np.random.default_rng(0).normal(0, 3, (15 * seconds, *frames.shape[1:]))
    return np.concatenate([frames[0] + noise, frames, frames[-1] + noise])


def assert_similar(maps, expected):
    assert maps.shape == expected.shape
    assert np.corrcoef(maps.ravel(), expected.ravel())[0, 1] > 0.9


@pytest.mark.slow
@pytest.mark.parametrize("span_s", [0, 10])
def test_pauses_do_not_change_the_windows(tmp_path, span_s):
    reader = WindowReader(4, 12, PREDICTION_WINDOWS, cuts_pauses=True, span_s=span_s)
    gesture = draw_gesture("up")
    plain = write(tmp_path / "plain.mp4", gesture)
    expected = WindowReader(4, 12, PREDICTION_WINDOWS)(plain)
    np.testing.assert_equal(reader(plain), expected)
    halted = np.concatenate([gesture[:8], add_pauses(gesture[8:9], 1), gesture[9:]])
    assert_similar(reader(write(tmp_path / "paused.mp4", add_pauses(halted, 1))), expected)
    with pytest.raises(DataError, match="nothing moves"):
        reader(write(tmp_path / "still.mp4", add_pauses(gesture[:1], 1)))


@pytest.mark.slow
def test_more_movement_gives_more_windows_of_the_same_length(tmp_path):
    reader = WindowReader(4, 12, PREDICTION_WINDOWS, cuts_pauses=True, span_s=1)
    maps = reader(write(tmp_path / "both.mp4", [*draw_gesture("down"), *draw_gesture("up")[1:]]))
    for span, label in enumerate(CLASSES):
        assert_similar(maps[span::2], reader(write(tmp_path / f"{label}.mp4", draw_gesture(label))))


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder = tmp_path_factory.mktemp("loose")
    for number, owner in enumerate(("worker-0", "worker-1", "worker-2", "test")):
        for label in CLASSES:
            for place in (number, (number + 2) % 4):
                write(folder / "parts" / owner / label / f"{place}.mp4", draw_loose(label, place))
    settings = {"backbone": str(write_tiny_resnet(folder / "tiny.safetensors")), "size": "16", "frames": "6"}
    named = {f"workload.{name}": value for name, value in settings.items()}
    spec = neurofed.run_spec("tclsta", preset="loose", workers=3, rounds=1, data="own", settings=named)
    data, options = LocalData("own", folder / "parts"), simulation.SimulationOptions(3, (spec.chip,))
    simulation.train(simulation.begin(folder / "run", spec, options, data), options, data=data)
    return folder / "run"


@pytest.mark.slow
def test_a_run_gives_a_model_that_predicts_and_draws_its_attention(run, tmp_path):
    report = neurofed.open_run(run).report
    assert (len(report["rounds"]), report["final"]["accuracy"]) == (1, 1)
    assert report["final"]["energy_j"] > 0
    clip = run.with_name("parts") / "test/up/3.mp4"
    result = CliRunner().invoke(cli, ["predict", str(clip), f"--run={run}", f"--attention={tmp_path}"])
    assert f"{clip}: up" in result.stdout
    with Image.open(next(tmp_path.glob("*.png"))) as picture:
        bars = (np.asarray(picture)[-46:-14] == (255, 190, 60)).all(2).sum(0)
    assert bars.argmax() > len(bars) / 2


@pytest.mark.slow
def test_a_timeline_leaves_out_pauses_and_a_still_video_is_named(run, tmp_path):
    scenes = np.concatenate([add_pauses(draw_loose(label, 1), 2) for label in CLASSES])
    timeline = list(neurofed.predict_timeline(write(tmp_path / "long.mp4", scenes), run=run))
    assert tuple(one.label for one in timeline) == CLASSES
    np.testing.assert_allclose([(one.start_s, one.end_s) for one in timeline], [(2, 6.3), (10.3, 14.5)], atol=0.2)
    still = write(tmp_path / "still.mp4", scenes[:30])
    (answer,) = neurofed.predict([still], run=run)
    assert (answer.unknown, answer.confidence, answer.warning) == (True, 0.5, STILL_WARNING)
    assert "unknown (nothing moves)" in CliRunner().invoke(cli, ["predict", str(still), f"--run={run}"]).stdout


@pytest.mark.slow
def test_a_batch_may_have_clips_of_different_lengths(run):
    trained = load_from_run(run.name, run.parent)
    task = WORKLOAD.prepare(replace(trained.settings, span_s=2), 0)
    folder = run.with_name("lengths")
    write(folder / "down/short.mp4", draw_gesture("down"))
    write(folder / "up/long.mp4", draw_loose("up", 3))
    examples = list_examples(folder, trained.settings.takes)
    task.use_own_data(OwnData(folder, [one._replace(held_out=False) for one in examples]))
    clips = task.data.train.read([0, 1])
    assert [len(clip) for clip, _ in clips] == [len(WINDOWS), 2 * len(WINDOWS)]
    load_state(model := task.build_model(), trained.weights)
    assert next(iter(task.start_round(model, 0, 1, 1).batches)).inputs.shape[1] == 2
    first_span = WindowReader.from_settings(task.settings)(folder / "up/long.mp4")[::2][:PREDICTION_WINDOWS]
    torch.testing.assert_close(task.collate(clips).inputs[:, 1:], task.encode_windows(first_span[None]))


@pytest.mark.slow
def test_the_stages_train_on_the_window_of_the_action_or_without_sums_on_any(run):
    trained = load_from_run(run.name, run.parent)
    task = WORKLOAD.prepare(replace(trained.settings, augment=False, local_epochs=8), 0)
    folder = run.with_name("parts") / "worker-1"
    examples = [one for one in list_examples(folder, trained.settings.takes) if one.path.endswith("3.mp4")]
    task.use_own_data(OwnData(folder, [one._replace(held_out=False) for one in examples]))
    windows = task.encode(WindowReader.from_settings(trained.settings)(folder / "up/3.mp4"))[0]

    def list_trained_windows(model):
        batches = task.start_round(model, 0, 1, 1).batches
        inputs = torch.cat([batch.inputs[0, batch.targets == task.classes.index("up")] for batch in batches])
        return {WINDOWS[number] for number in torch.cdist(inputs, windows).argmin(1)}

    model = task.build_model()
    assert len(list_trained_windows(model)) > 3
    load_state(model, trained.weights)
    assert task.is_trained(model)
    ((start, end),) = list_trained_windows(model)
    assert start >= PARTS / 2
    assert end > 0.75 * PARTS  # the action fills the last quarter


@pytest.mark.slow
def test_onnx_has_the_answers_of_predict(run, tmp_path):
    runtime = need("onnxruntime", "onnx")
    write_onnx(model := load_from_run(run.name, run.parent), path := tmp_path / "model.onnx")
    files = sorted(run.with_name("parts").glob("test/*/*.mp4"))
    changes = np.stack([WindowReader.from_settings(model.settings)(file)[:PREDICTION_WINDOWS] for file in files])
    confidences, unknown_scores = runtime.InferenceSession(path).run(None, {"changes": changes})
    expected = neurofed.predict(files, run=run)
    np.testing.assert_allclose(confidences[:, 1], [dict(one.scores)["up"] for one in expected], atol=0.02)
    np.testing.assert_allclose(unknown_scores, [one.unknown_score for one in expected], rtol=0.1)


@pytest.mark.slow
def test_an_export_takes_a_clip_of_several_spans_and_a_still_one(run, tmp_path):
    trained = load_from_run(run.name, run.parent)
    model = replace(trained, settings=replace(trained.settings, span_s=2), scores={})
    long = write(tmp_path / "clips/long.mp4", draw_loose("up", 3))
    write(tmp_path / "clips/still.mp4", draw_gesture("up")[[0] * 12])
    assert len(WindowReader.from_settings(model.settings)(long)) > len(WINDOWS)
    assert "for 2 files" in write_onnx(model, tmp_path / "model.onnx", check=long.parent).checks[1]
