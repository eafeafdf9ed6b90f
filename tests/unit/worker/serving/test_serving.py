"""Predictions of a worker over a real port, while it trains."""

from __future__ import annotations

import http.client
import json
import select
import socket
import ssl
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from types import SimpleNamespace
from urllib.parse import urlsplit

import numpy as np
import pytest
from flwr.app import ConfigRecord, Context, RecordDict
from support.common import need
from support.pictures import pictures
from support.predict import film

from neurofed import flower
from neurofed.cli.predict import remote
from neurofed.errors import AddressInUseError, ConfigError, UnreachableError
from neurofed.link.addresses import split_address
from neurofed.options import spec
from neurofed.security.options import Security
from neurofed.security.pki import Pki
from neurofed.v1.monitor_pb2 import Snapshot
from neurofed.web import connections
from server.models.hand_out import create_hand_outs
from server.rounds.checkpoint import Checkpoint
from worker import serving
from worker.client_app import build_app
from worker.serving import ports, requests
from worker.serving.http import MAX_CONNECTIONS
from worker.serving.model import ServedModel
from worker.trainer import ReceivedModel, Trainer
from workloads import registry
from workloads.prediction import model_file
from workloads.prediction.predictor import Predictor
from workloads.training.parameters import state_arrays

SETTINGS = {"data": "own", "classes": "blue,red"}


def run_of(workload="image-classification", settings=SETTINGS):
    run = spec.default_spec()
    run.workload, run.preset = workload, "tiny"
    run.settings.update(settings)
    return run


def train(app, run, number, node):
    """Do the task of a round, and return the bits of the trained model."""
    flower.set_identity(1, 2)
    task = registry.load(run.workload).prepare(registry.resolve_settings(run), run.seed)
    entries = {"server-round": number, "partition-id": 0, "num-partitions": 1}
    config = ConfigRecord({**spec.to_run_config(run), **entries})
    records = RecordDict({"arrays": flower.to_record(state_arrays(task.build_model())), "config": config})
    message = flower.task_message(records, task_id="t", run_number=1, node_id=2, kind="train", group=str(number))
    reply = app(message, Context(1, 2, {"run-id": "garden", **node}, RecordDict(), {}))
    return {name: array.tobytes() for name, array in flower.to_numpy(reply.content["arrays"]).items()}


def ask(url, method="POST", path="/predict", body=b"", **headers):
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=30)
    connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
    answer = connection.getresponse()
    return answer.status, json.loads(answer.read())


@pytest.fixture(scope="module")
def board(tmp_path_factory):
    """A worker that has trained rounds 1 and 2 on its pictures."""
    folder = tmp_path_factory.mktemp("board")
    run, node = run_of(), {"data-camera": str(pictures(folder / "data", "blue red", 8)), "state-dir": str(folder)}
    run.data = "camera"
    model = ServedModel(folder)
    url, server, address = ports.serve(model, "0", Security())
    early = [ask(url, body=b"x"), ask(url, "GET", "/health")]
    app = build_app(on_model=model.update)
    first = train(app, run, 1, node)
    early.append(ask(url, "GET", "/health"))
    second = train(app, run, 2, node)
    (picture,) = (folder / "data" / "red").glob("0-000.png")
    yield SimpleNamespace(
        url=url,
        address=address,
        folder=folder,
        early=early,
        run=run,
        node=node,
        bits=[first, second],
        picture=picture,
        model=model,
    )
    server.stop(None)


@pytest.mark.slow
def test_before_there_is_a_trained_model_the_worker_says_so(board):
    assert [status for status, _ in board.early] == [503] * 3
    assert all("no trained model yet" in answer["error"] for _, answer in board.early)


@pytest.mark.slow
def test_the_answer_is_that_of_neurofed_predict_with_the_run_and_the_round(board):
    status, answer = ask(board.url, path="/predict?top=2", body=board.picture.read_bytes())
    task = registry.load(board.run.workload).prepare(registry.resolve_settings(board.run), 0)
    same = Predictor(task, task.file_input(), state_arrays(task.build_model()), board.model.in_use.predictor.chip)
    assert (status, answer) == (
        200,
        {**same.predict(board.picture).view(same.chip.name, 2), "model": {"run": "garden", "round": 1}},
    )
    assert len(answer["classes"]) == 2
    assert ask(board.url, "GET", "/health") == (200, {"model": {"run": "garden", "round": 1}})


def test_answers_count_in_the_activity_and_guesses_do_not(board):
    before = board.model.activity.describe("counts")
    label = ask(board.url, body=board.picture.read_bytes())[1]["classes"][0]["class"]
    assert ask(board.url, body=b"no image")[0] == 422
    board.model.guess(board.picture)
    after = board.model.activity.describe("counts")
    assert (after.answers - before.answers, after.failed - before.failed, after.last_class) == (2, 1, label)


@pytest.mark.slow
def test_a_video_that_is_much_longer_than_the_workers_clips_gets_a_warning(tmp_path):
    need("av", "video")
    need("cv2", "video")
    frames = np.random.default_rng(0).integers(256, size=(40, 16, 16), dtype=np.uint8)
    for number, folder in enumerate(("train/blue", "train/red", "test/blue", "test/red")):
        (tmp_path / "data" / folder).mkdir(parents=True)
        clip = film(tmp_path / "data" / folder / f"{number}.avi", frames[number : number + 10])
    run, model = run_of("tclsta"), ServedModel(tmp_path)
    run.data, app = "camera", build_app(on_model=model.update)
    for number in (1, 2):
        train(app, run, number, {"data-camera": str(tmp_path / "data"), "state-dir": str(tmp_path)})
    for served in (model, ServedModel(tmp_path)):  # also after a restart
        assert served.predict(clip)[0].warning == ""
        assert "a long video (4 s)" in served.predict(film(tmp_path / "long.avi", frames))[0].warning


def test_a_hand_out_brings_the_length_of_the_clips():
    need("av", "video")
    need("cv2", "video")
    run, model = run_of("tclsta"), ServedModel(data_names=["camera"])
    run.data = "camera"
    task = registry.load(run.workload).prepare(registry.resolve_settings(run), run.seed)
    checkpoint = Checkpoint(1, state_arrays(task.build_model()), {})
    ((_, hand_out, _),) = create_hand_outs(Snapshot(run_id="r", spec=run), checkpoint, [SimpleNamespace(name="a")], 2.5)
    config = {
        key: getattr(value, value.WhichOneof("kind"))
        for key, value in hand_out.content.configs["config"].values.items()
    }
    model.update(ReceivedModel("r", 1, config, Trainer(config, spec.DEFAULT_CHIP), checkpoint.model))
    assert model.find("camera").predictor.clip_s == 2.5


@pytest.mark.slow
def test_training_has_the_same_bits_without_predictions(board):
    app = build_app()
    assert [train(app, board.run, number, board.node) for number in (1, 2)] == board.bits


@pytest.mark.parametrize(
    ("status", "reason", "request_"),
    [
        (404, "use POST /predict", {"path": "/etc/passwd"}),
        (404, "use POST /predict", {"path": "/other", "method": "GET"}),
        (403, "from web pages", {"Origin": "http://page.example"}),
        (413, "larger than 32 MiB", {"Content_Length": str(serving.MAX_BYTES + 1)}),
        (400, "top must be a number", {"path": "/predict?top=0"}),
        (400, "file ending; use one of .apng, .avif, .bmp", {"path": "/predict?ending=/../x.png"}),
        (422, "", {"body": b"no picture"}),
    ],
)
def test_a_wrong_request_gets_a_reason(board, status, reason, request_):
    found, answer = ask(board.url, **request_)
    assert found == status
    assert reason in answer["error"]
    assert "/tmp" not in answer["error"]


@pytest.mark.parametrize(
    ("method", "path", "status", "allowed"),
    [
        ("HEAD", "/health", 200, None),
        ("GET", "/predict", 405, "POST"),
        ("PUT", "/predict", 405, "POST"),
        ("HEAD", "/predict", 405, "POST"),
        ("GET", "/health/", 404, None),
        ("POST", "/health", 405, "GET, HEAD"),
    ],
)
def test_methods_are_answered_as_http_defines(board, method, path, status, allowed):
    connection = http.client.HTTPConnection(urlsplit(board.url).netloc, timeout=30)
    connection.request(method, path)
    with connection.getresponse() as answer:
        assert (answer.status, answer.getheader("Allow")) == (status, allowed)
        assert bool(answer.fp.read()) == (method != "HEAD")


def connect(url, text=b""):
    connection = socket.create_connection(split_address(urlsplit(url).netloc), timeout=30)
    connection.sendall(text)
    return connection


def read_answer(connection):
    with connection, http.client.HTTPResponse(connection) as answer:
        answer.begin()
        return answer.status, json.loads(answer.read())


def begin_upload(url, size=2):
    """A connection whose upload the worker waits for."""
    head = f"POST /predict HTTP/1.1\r\nHost: a\r\nContent-Length: {size}\r\nExpect: 100-continue\r\n\r\n"
    connection = connect(url, head.encode())
    assert b"100 Continue" in connection.recv(100)
    return connection


def make_form(*fields, end=b"--b--\r\n"):
    head = '--b\r\nContent-Disposition: form-data; name="file"; filename="{}"\r\nContent-Type: a/b\r\n\r\n'
    body = b"".join(head.format(name).encode() + content + b"\r\n" for name, content in fields) + end
    return {"body": body, "Content_Type": "multipart/form-data; boundary=b"}


@pytest.mark.slow
def test_forms_and_chunks_get_the_same_answer(board):
    content = board.picture.read_bytes()
    expected = ask(board.url, body=content)
    assert expected[0] == 200
    assert ask(board.url, body=iter([content[:9], content[9:]])) == expected
    for name, path in (("größe 1.PNG", "/predict"), ("blob", "/predict"), ("snapshot.cgi", "/predict?ending=.png")):
        form = make_form((name, content))
        assert ask(board.url, path=path, **form) == expected
    assert ask(board.url, **{**form, "body": (bytes([byte]) for byte in form["body"])}, path=path) == expected


@pytest.mark.parametrize(
    ("form", "reason"),
    [
        (make_form(("a.png", b"x"), ("b.png", b"y")), "more than one field"),
        (make_form(("a.png", b"x"), end=b""), "no complete file"),
        (make_form(end=b""), "no complete file"),
        (make_form(("a.avi", b"x")), "cannot read this file ending"),
        ({**make_form(), "body": b"--b\r\n: no name\r\n\r\n"}, "is malformed"),
        ({"Content_Type": "multipart/form-data; boundary=" + "b" * 999}, "invalid boundary"),
    ],
)
def test_a_wrong_form_gets_a_reason(board, form, reason):
    status, answer = ask(board.url, **form)
    assert status == 400
    assert reason in answer["error"]


@pytest.mark.slow
def test_a_client_that_sends_a_large_file_before_it_reads_gets_the_refusal(board):
    large = bytes(serving.MAX_BYTES + 1)
    for request_ in ({"body": large}, {"body": iter([large, large])}, make_form(("a.png", large))):
        assert ask(board.url, **request_) == (413, {"error": "the file is larger than 32 MiB"})
    assert ask(board.url, path="/other", body=large)[0] == 404
    assert ask(board.url, **make_form(("a.png", large[1:])))[0] == 422


def test_a_wrong_request_is_refused_before_its_content_is_sent(board):
    head = b"POST /predict HTTP/1.1\r\nHost: a\r\n"
    assert read_answer(connect(board.url, head + b"\r\n"))[0] == 411
    with connect(board.url, head + b"Content-Length: 99999999\r\nExpect: 100-continue\r\n\r\n") as connection:
        assert connection.recv(100).startswith(b"HTTP/1.1 413")


@pytest.mark.slow
def test_parallel_callers_of_both_ports_are_answered_beside_slow_uploads(board):
    slow = [begin_upload(board.url, serving.MAX_BYTES) for _ in range(4)]
    with ThreadPoolExecutor(8) as callers:
        statuses = callers.map(lambda _: ask(board.url, body=board.picture.read_bytes())[0], range(24))
        calls = callers.map(lambda _: remote.request_prediction(board.address, Security(), board.picture, 1), range(24))
        assert (set(statuses), {prediction.error for prediction, _ in calls}) == ({200}, {""})
    for connection in slow:
        connection.shutdown(socket.SHUT_WR)
        assert connection.recv(1) == b""
        connection.close()


@pytest.mark.slow
def test_more_files_at_once_than_allowed_are_refused(board):
    slow = [begin_upload(board.url) for _ in range(serving.MAX_REQUESTS)]
    assert ask(board.url, body=b"x") == (503, {"error": "busy with 32 files: try again soon"})
    assert ask(board.url, "GET", "/health")[0] == 200
    for connection in slow:
        connection.send(b"xy")
        assert read_answer(connection)[0] == 422
    assert ask(board.url, body=board.picture.read_bytes())[0] == 200


def test_stored_files_have_a_limit_and_are_deleted(board, monkeypatch, tmp_path):
    monkeypatch.setattr(requests, "MAX_STORED_BYTES", 1 << 20)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with requests.StoredUpload() as other:
        other.write(bytes(1 << 20))
        assert ask(board.url, body=b"x") == (503, {"error": "busy with 1 MiB of files: try again soon"})
    assert ask(board.url, body=bytes(1 << 20))[0] == 422
    assert not list(tmp_path.iterdir())


def test_a_board_predicts_without_its_disk_and_says_so_if_it_has_no_temporary_folder(board, monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "gone"))
    monkeypatch.setenv("NEUROFED_PREDICTION_TMPDIR", str(tmp_path))
    assert ask(board.url, body=board.picture.read_bytes())[0] == ask(board.url, "GET", "/health")[0] == 200
    monkeypatch.delenv("NEUROFED_PREDICTION_TMPDIR")
    advice = "set TMPDIR to a writable folder"
    for status, answer in (ask(board.url, body=b"x"), ask(board.url, "GET", "/health")):
        assert (status, advice in answer["error"]) == (503, True)
    restarted = ServedModel(board.folder)
    assert (restarted.in_use.run, advice in restarted.describe_problem()) == ("garden", True)


def test_predictions_that_keep_failing_are_an_outage_until_one_works(board, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Predictor, "predict", lambda *_: 1 / 0)
        seen = [(ask(board.url, body=b"x")[0], ask(board.url, "GET", "/health")[0]) for _ in range(3)]
    assert seen == [(500, 200), (500, 200), (500, 503)]
    assert ask(board.url, body=board.picture.read_bytes())[0] == ask(board.url, "GET", "/health")[0] == 200


@pytest.mark.parametrize("limit", ["neurofed.web.connections.PAUSE_S", "worker.serving.http._UPLOAD_S"])
def test_a_slow_upload_is_ended(board, monkeypatch, limit):
    monkeypatch.setattr(limit, 0.2)
    status, answer = read_answer(begin_upload(board.url))
    assert (status, "0.2 s" in answer["error"]) == (408, True)


def test_silent_connections_are_ended_and_the_next_caller_waits_for_that(board, monkeypatch):
    monkeypatch.setattr(connections, "PAUSE_S", 0.5)
    silent = [connect(board.url, b"GET /hea"[:number]) for number in range(MAX_CONNECTIONS)]
    assert ask(board.url, "GET", "/health")[0] == 200
    assert select.select(silent, [], [], 0)[0]
    for connection in silent:
        with connection:
            assert connection.recv(1) == b""


@pytest.mark.slow
def test_a_model_that_reads_no_files_is_trained_all_the_same(tmp_path, monkeypatch):
    monkeypatch.setattr("workloads.image_classification.task.ImageClassification.file_input", lambda _: None)
    model = ServedModel()
    assert train(build_app(on_model=model.update), run_of(settings={}), 2, {"state-dir": str(tmp_path)})
    assert model.in_use is None
    assert "a model of 'image-classification' cannot read files" in model.missing_reason


@pytest.mark.slow
def test_grpc_has_the_same_answer_and_reasons(board, tmp_path):
    expected, used = board.model.predict(board.picture)
    prediction, chip = remote.request_prediction(board.address, Security(), board.picture, 2, "camera")
    assert (prediction.scores, chip) == (expected.scores, used.predictor.chip.name)
    assert prediction.view(chip) == {**expected.view(chip), "model": {"run": "garden", "round": 1}}
    for name, size, reason in (
        ("a.avi", 1, "cannot read this file ending"),
        ("a.png", serving.MAX_BYTES + 9, "larger than 32 MiB"),
    ):
        (tmp_path / name).write_bytes(bytes(size))
        assert reason in remote.request_prediction(board.address, Security(), tmp_path / name, 1)[0].error


@pytest.mark.slow
def test_grpc_with_a_server_certificate_answers_only_its_authority(board, tmp_path, monkeypatch):
    for name in ("ours", "other"):
        Pki.create(tmp_path / name, ["127.0.0.1"], [])
    monkeypatch.setattr(ports, "is_loopback", lambda _host: False)
    opened = ports.serve(board.model, "0", Security(tmp_path / "ours" / "server"))
    assert remote.request_prediction(opened.address, Security(tmp_path / "ours" / "viewer"), board.picture, 1)[0].label
    stranger = Security(tmp_path / "other" / "viewer", ca=tmp_path / "ours" / "viewer" / "ca.crt")
    with pytest.raises(UnreachableError):
        remote.request_prediction(opened.address, stranger, board.picture, 1)
    opened.server.stop(None)


def test_a_restarted_worker_answers_without_the_aggregator(board, tmp_path):
    prediction, used = ServedModel(board.folder).predict(board.picture)
    assert (prediction, used.run, used.round_number) == (board.model.predict(board.picture)[0], "garden", 1)
    (tmp_path / "model.safetensors").write_bytes(b"damaged")
    assert board.model.describe_problem() == ServedModel().describe_problem() == ""
    assert "model.safetensors cannot answer" in ServedModel(tmp_path).describe_problem()
    with pytest.raises(ConfigError, match=r"model\.safetensors cannot answer"):
        ServedModel(tmp_path).find()


@pytest.mark.slow
def test_the_stored_default_stays_it_until_its_data_are_gone(board, tmp_path):
    stored = model_file.read(board.folder / "model.safetensors")
    model_file.write(replace(stored, data=None), tmp_path / "model.safetensors")  # as 0.2.0 wrote it
    model_file.write(replace(stored, run="bell", data="audio"), tmp_path / "model-audio.safetensors")
    (tmp_path / "garden" / "data-camera").mkdir(parents=True)

    def list_models(*data_names):
        return [(model.data, model.run_id) for model in ServedModel(tmp_path, data_names).list_models()]

    assert list_models("audio", "camera") == [("camera", "garden"), ("audio", "bell")]
    model_file.write(stored, tmp_path / "model.safetensors")
    assert list_models("renamed") == [("camera", "garden")]
    assert list_models("audio") == list_models("camera", "audio") == [("audio", "bell")]


def test_other_machines_need_tls(board):
    with pytest.raises(ConfigError, match=r"192.* needs TLS"):
        ports.serve(ServedModel(), "192.0.2.1:0", Security())
    with pytest.raises(AddressInUseError, match="--serve"):
        ports.serve(ServedModel(), urlsplit(board.url).netloc, Security())


def test_with_tls_only_owners_of_a_certificate_get_an_answer(tmp_path, monkeypatch):
    Pki.create(tmp_path, ["127.0.0.1"], ["board-1", "camera"])
    monkeypatch.setattr(ports, "is_loopback", lambda _host: False)
    url = ports.serve(ServedModel(), "0", Security(tmp_path / "worker-board-1")).url
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # a worker has no server certificate
    with pytest.raises(OSError):
        urllib.request.urlopen(f"{url}/health", context=context)
    context.load_cert_chain(tmp_path / "worker-camera" / "tls.crt", tmp_path / "worker-camera" / "tls.key")
    with pytest.raises(urllib.error.HTTPError, match="503"):
        urllib.request.urlopen(f"{url}/health", context=context)


@pytest.mark.slow
@pytest.mark.parametrize(("has_camera", "kept"), [(True, "classes"), (False, "large")])
def test_a_board_takes_no_model_that_its_camera_cannot_use(tmp_path, has_camera, kept):
    model = ServedModel(tmp_path, ["camera"], has_camera=has_camera)
    for name, run in (("classes", run_of()), ("large", run_of("super-resolution", {}))):
        run.data = "camera"
        config = spec.to_run_config(run)
        trainer = Trainer(config, run.chip)
        model.update(ReceivedModel(name, 1, config, trainer, trainer.build_initial_shared()))
    assert model.in_use.run == kept
    restarted = ServedModel(tmp_path, ["camera"], has_camera=True)
    assert ("enlarges images" in restarted.describe_problem()) == (kept == "large")


@pytest.mark.slow
def test_a_round_that_keeps_the_weights_does_not_end_the_alert_for_unknown_answers(tmp_path):
    config = spec.to_run_config(run_of(settings={}))
    trainer = Trainer(config, spec.DEFAULT_CHIP)
    weights = state_arrays(trainer.task.build_model())
    model = ServedModel(tmp_path)
    model.update(ReceivedModel("garden", 1, config, trainer, weights))
    for _ in range(10):
        model.activity.add_answer(SimpleNamespace(error="", unknown=True, label="red"))
    model.update(ReceivedModel("garden", 2, config, trainer, weights))
    assert model.activity.describe("size").unknown == 10
    model.update(ReceivedModel("garden", 3, config, trainer, {name: array + 1 for name, array in weights.items()}))
    assert model.activity.describe("size").unknown == 0
