"""Clips that a worker brings, with their captions in a file: what is read, taught and scored."""

import numpy as np
import pytest
import torch

from neurofed.errors import ConfigError, DataError
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec
from worker.trainer import Trainer
from workloads import registry
from workloads.base import CountsBatches
from workloads.own_data import OwnData, TakesOwnData, list_examples
from workloads.video_captioning import WORKLOAD
from workloads.video_captioning.__main__ import main
from workloads.video_captioning.datasets import read_own_captions
from workloads.video_captioning.task import UNKNOWN_WORDS
from workloads.video_captioning.text.vocabulary import Vocabulary, load_vocabulary

CAPTIONS = """\
file,caption
train/left.mp4,a bright square moves left
train/left.mp4,"a square, bright, goes to the left"
train\\more\\right one.mp4,a bright square moves right
train/broken.mp4,nobody will ever see this
train/short.mp4,a square
train/absent.mp4,a clip that is not there
test/up.mp4,a bright square moves up
test/down,a bright square moves down
"""


def film(path, step):
    """A square that moves by `step` (rows, columns) from frame to frame."""
    av = pytest.importorskip("av")
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(path), "w") as container:
        stream = container.add_stream("mpeg4", rate=10)
        stream.width = stream.height = 64
        stream.pix_fmt = "yuv420p"
        for n in range(8):
            picture = np.full((64, 64, 3), 30, np.uint8)
            top, left = (24 + along * (n - 4) for along in step)
            picture[top : top + 16, left : left + 16] = 230
            container.mux(stream.encode(av.VideoFrame.from_ndarray(picture, format="rgb24")))
        container.mux(stream.encode())


@pytest.fixture(scope="module")
def clips(tmp_path_factory):
    folder = tmp_path_factory.mktemp("clips")
    steps = {"train/left": (0, -4), "train/more/right one": (0, 4), "train/short": (0, 1), "train/silent": (1, 1)}
    for name, step in {**steps, "test/up": (-4, 0), "test/down": (4, 0)}.items():
        film(folder / f"{name}.mp4", step)
    (folder / "train" / "broken.mp4").write_bytes(b"no film")
    (folder / "captions.csv").write_text(CAPTIONS)
    return folder


def own(folder):
    return OwnData(folder, list_examples(folder, WORKLOAD.presets["tiny"].takes))


def prepare(**settings):
    return WORKLOAD.prepare(WORKLOAD.settings("tiny", {"data": "own", **settings}), 0)


@pytest.fixture(scope="module")
def vocabulary(clips):
    """As workers and aggregator make it."""
    counts, words = clips / "counts.json", clips / "vocabulary.json"
    assert main(["count", "own", str(clips), str(counts)]) == 0
    assert main(["merge", str(counts), "--min-count", "1", "--to", str(words)]) == 0
    return words


@pytest.mark.slow
def test_without_clips_a_model_can_be_built_and_calibrated_and_scores_nothing():
    task = prepare()
    assert task.vocabulary == prepare(data="moving").vocabulary
    model = task.build_model()
    task.calibrate(model)
    assert task.evaluate(model) == {}
    assert task.samples(model) == []
    assert task.partition_sizes(2) == [0, 0]
    with pytest.raises(ConfigError, match="the test clips of this run are not here"):
        task.caption({}, {"detail/fusion-weight": 0.5}, "test:0")


@pytest.mark.slow
def test_all_captioned_clips_that_can_be_read_teach(clips, vocabulary):
    task, found = prepare(vocabulary=str(vocabulary), captions="2", batch_size="2"), own(clips)
    assert isinstance(task, TakesOwnData)
    assert isinstance(task, CountsBatches)
    task.use_own_data(found)
    assert [example.path for example in found.train] == [
        "train/broken.mp4", "train/left.mp4", "train/more/right one.mp4",
    ]  # fmt: skip
    assert task.partition_sizes(4) == [3] * 4
    batches = list(task.train_batches(1, 4, 1, 0))
    assert len(batches) <= task.batches_in_pass(1, 4) == 2
    taught = {
        " ".join(task.vocabulary.decode(words.tolist())) for batch in batches for words in batch.targets.flatten(0, 1)
    }
    assert taught == {
        "a bright square moves left", "a square bright goes to the left", "a bright square moves right",
    }  # fmt: skip
    assert found.unreadable == {"train/broken.mp4"}


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("delimiter", [";", "\t"])
def test_captions_are_read_as_spreadsheets_save_them(tmp_path, encoding, delimiter):
    (tmp_path / "café 1.mp4").write_bytes(b"film")
    rows = [
        ("Datei", "Text"),
        ("cafe\u0301 1.mp4", '"ein Hund, der bellt"'),
        ("./café 1.MP4", "der Hund bellt"),
        ("", ""),
    ]
    text = "\r\n".join(delimiter.join(row) for row in rows)
    (tmp_path / "captions.csv").write_bytes(text.encode(encoding))
    captions = read_own_captions(own(tmp_path))
    assert captions == {"café 1.mp4": [("ein", "hund", "der", "bellt"), ("der", "hund", "bellt")]}


def test_clips_without_a_caption_are_left_out_and_named(tmp_path, caplog):
    for name in "abc":
        (tmp_path / f"{name}.mp4").write_bytes(b"film")
    (tmp_path / "captions.csv").write_text("a.mp4,a dog that barks\nb.mp4,a dog\n")
    task, found = prepare(), own(tmp_path)
    task.use_own_data(found)
    assert [example.path for example in (*found.train, *found.test)] == ["a.mp4"]
    assert "left out 2 of 3 clips without a caption of at least 3 words in captions.csv: b.mp4, c.mp4" in caplog.text


def test_captions_of_no_clip_and_no_captions_are_refused(tmp_path):
    (tmp_path / "a.mp4").write_bytes(b"film")
    with pytest.raises(DataError, match=r"has no captions\.csv: add it"):
        prepare().use_own_data(own(tmp_path))
    (tmp_path / "captions.csv").write_text("b.mp4,a dog that barks\n")
    with pytest.raises(DataError, match=r"such as 'a\.mp4': line 1 names 'b\.mp4'"):
        prepare().use_own_data(own(tmp_path))
    (tmp_path / "captions.csv").write_text("a.mp4,a dog\n")
    with pytest.raises(DataError, match="fewer than 3 words; the first is 'a dog' in line 1"):
        prepare().use_own_data(own(tmp_path))


@pytest.mark.parametrize(
    "text",
    [
        "file,start,caption,split\na.mp4,12,a man is walking,train\n",
        ",file,caption\n0,a.mp4,a man is walking\n",
        'Description;VideoID\n"a man\nis walking";a\n',
        "A.MP4,a man, is walking\n",
    ],
)
def test_the_titles_say_which_column_is_the_caption(tmp_path, text):
    (tmp_path / "a.mp4").write_bytes(b"film")
    (tmp_path / "captions.csv").write_text(text)
    assert read_own_captions(own(tmp_path)) == {"a.mp4": [("a", "man", "is", "walking")]}


@pytest.mark.slow
def test_a_worker_trains_on_its_clips_and_a_round_done_again_has_the_same_bits(clips, vocabulary):
    run = spec.default_spec()
    settings = {"vocabulary": str(vocabulary)}
    run.MergeFrom(RunSpec(workload="video-captioning", preset="tiny", seed=1, data="door", settings=settings))
    assert registry.resolve_settings(run).data == "own"
    results = []
    for _ in range(2):
        trainer = Trainer(spec.to_run_config(run), "core20_28nm")
        trainer.task.use_own_data(own(clips))
        before = trainer.build_initial_shared()
        results.append(trainer.train(before, 0, 1, 1, lambda *_: None))
    assert results[0].metrics["num-examples"] == 2
    first, again = (result.arrays for result in results)
    assert all(np.array_equal(first[name], again[name]) for name in first)
    assert any(not np.array_equal(first[name], before[name]) for name in first)


@pytest.mark.slow
def test_held_out_clips_are_scored_and_words_outside_the_vocabulary_are_counted(clips, vocabulary, caplog):
    task = prepare(vocabulary=str(vocabulary))
    model = task.build_model()
    task.use_own_data(own(clips))
    scores = task.evaluate(model)
    assert {"bleu-4", "cider", "meteor", "rouge-l", "loss"} <= scores.keys()
    assert 0 < scores[UNKNOWN_WORDS] < 0.2, "'up' and 'down' are said of held-out clips alone"
    assert len(task.samples(model)) == 2
    told = task.caption(
        {name: tensor.numpy() for name, tensor in model.state_dict().items()}, {"detail/fusion-weight": 0.5}, "test:0"
    )
    assert told.references[0] in ("a bright square moves up", "a bright square moves down")
    foreign = prepare()
    foreign.use_own_data(own(clips))
    assert "words in captions are not in the run's vocabulary" in caplog.text
    assert foreign.evaluate(foreign.build_model())[UNKNOWN_WORDS] > scores[UNKNOWN_WORDS]


@pytest.mark.slow
def test_earlier_clips_leave_nothing_behind(clips, vocabulary, tmp_path):
    film(tmp_path / "test" / "up.mp4", (0, 2))
    film(tmp_path / "train" / "a.mp4", (0, 3))
    (tmp_path / "captions.csv").write_text("test/up.mp4,a square moves right\ntrain/a.mp4,a square moves right\n")
    task, fresh = prepare(vocabulary=str(vocabulary)), prepare(vocabulary=str(vocabulary))
    model = task.build_model()
    task.use_own_data(own(clips))
    task.evaluate(model)
    for one in (task, fresh):
        one.use_own_data(own(tmp_path))
    assert task.evaluate(model) == fresh.evaluate(model) != {}


def test_the_vocabulary_is_of_training_captions(vocabulary):
    words = load_vocabulary(vocabulary)
    assert isinstance(words, Vocabulary)
    assert {"left", "right"} <= set(words.words)
    assert not {"up", "down", "caption"} & set(words.words)
    assert torch.tensor(words.encode(("left",), 4)).max() > 3
