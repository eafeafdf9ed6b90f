"""Cameras that are hard to log in to, send damaged frames, or freeze."""

import http.client
import io
import itertools
import socketserver
import threading
from contextlib import closing

import numpy as np
import pytest
from PIL import Image
from support.cameras import iter_attempts
from support.common import need
from support.http_camera import HttpCamera

from neurofed.errors import AccessError, LinkError
from workloads.data.camera import connection, freeze
from workloads.data.camera.address import parse_address
from workloads.data.camera.live import LiveCamera

av = need("av", "video")
SCENE = np.random.default_rng(0).integers(100, 200, (96, 128, 3), np.uint8)
DIGESTS = [name + ending for name in ("MD5", "md5", "SHA-256", "SHA-512-256") for ending in ("", "-sess")]


def read(url, count=1):
    with closing(connection.read_frames(parse_address(url), threading.Event(), 60)) as frames:
        return [live.frame.to_ndarray(format="rgb24") for live in itertools.islice(frames, count)]


def encode(pixels):
    Image.fromarray(pixels).save(jpeg := io.BytesIO(), "JPEG")
    return jpeg.getvalue()


@pytest.mark.parametrize(
    "login",
    [
        *(f'Digest qop="auth,auth-int", algorithm={name},' for name in DIGESTS),
        "Basic\nDigest",
        'Negotiate, Basic realm="a, Digest b", digest QOP = auth, Algorithm="SHA-256",',
        "Digest algorithm=other,\nDigest algorithm=SHA-256,",
    ],
)
def test_each_digest_logs_in_and_is_preferred_to_basic(login):
    with HttpCamera(login) as camera:
        assert read(camera.format_address("snapshot.jpg", "me:s%40cret@"))
    assert camera.schemes == {"", "Digest"}


@pytest.mark.parametrize("login", ["NTLM", "Basic\nDigest algorithm=other,", "Digest qop=auth-int,"])
def test_an_unsupported_login_is_named_and_gets_no_password(login):
    with HttpCamera(login) as camera, pytest.raises(AccessError, match=f"not supported.*{login.split()[-1]}"):
        read(camera.format_address("stream", "me:s%40cret@"))
    assert camera.schemes == {""}


@pytest.mark.parametrize(
    ("algorithms", "can_log_in"), [("SHA-256", False), ("MD5 SHA-256", False), ("SHA-256 MD5", True)]
)
def test_rtsp_blames_the_password_only_if_it_was_tried(algorithms, can_log_in):
    offers = "".join(f'WWW-Authenticate: Digest realm="c", nonce="n", algorithm={a}\r\n' for a in algorithms.split())
    answers = []

    class Refusing(socketserver.StreamRequestHandler):
        def handle(self):
            while self.rfile.readline():
                headers = http.client.parse_headers(self.rfile)
                answers.append(headers["Authorization"])
                self.wfile.write(f"RTSP/1.0 401 Unauthorized\r\nCSeq: {headers['CSeq']}\r\n{offers}\r\n".encode())

    with socketserver.TCPServer(("127.0.0.1", 0), Refusing) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        with pytest.raises(AccessError, match="the password" if can_log_in else "SHA-256.*only MD5"):
            read(f"rtsp://me:word@127.0.0.1:{server.server_address[1]}/main")
        server.shutdown()
    assert any(answers) == can_log_in


def test_a_snapshot_that_is_cut_off_is_reported():
    with HttpCamera() as camera:
        camera.missing_bytes = 1
        with pytest.raises(LinkError, match="has sent only"):
            read(camera.format_address("snapshot.jpg"))


def test_damaged_images_of_a_stream_are_left_out():
    dark = encode(SCENE // 2)
    images = itertools.cycle([dark[:1200], dark[:1200] + dark[-400:], encode(SCENE)])
    with HttpCamera() as camera:
        camera.film = images.__next__
        frames = read(camera.format_address("stream"), 2)
    assert [frame.mean() for frame in frames] == pytest.approx([SCENE.mean()] * 2, abs=3)


def test_jpeg_frames_that_nobody_needs_are_skipped():
    with HttpCamera() as camera:
        address = parse_address(camera.format_address("stream"))
        with closing(connection.read_frames(address, threading.Event(), 60, lambda: 0.2)) as frames:
            first, second = itertools.islice(frames, 2)
    assert second.arrived_s - first.arrived_s >= 0.2


def test_frames_that_build_on_a_damaged_one_are_left_out():
    encoder = av.CodecContext.create("libx264", "w")
    encoder.height, encoder.width, encoder.pix_fmt = *SCENE.shape[:2], "yuv420p"
    encoder.options = {"g": "3", "tune": "zerolatency", "sc_threshold": "0", "threads": "1"}
    backlog = connection.PacketBacklog()
    for number in range(8):
        (whole,) = encoder.encode(av.VideoFrame.from_ndarray(np.roll(SCENE, number, 1), format="rgb24"))
        packet = av.Packet(whole.size // 2 if number == 3 else whole.size)
        packet.update(bytes(whole)[: packet.size])
        packet.pts, packet.is_keyframe = number, whole.is_keyframe
        backlog.put(packet, 0.0)
    frames = connection._decode(av.CodecContext.create("h264", "r"), backlog, threading.Event(), 60, lambda: 9)
    assert [frame.pts for frame, _ in itertools.islice(frames, 5)] == [0, 1, 2, 6, 7]


@pytest.mark.parametrize(
    ("draw", "key_every_s", "frozen_s"),
    [
        pytest.param(lambda s: SCENE + (s > 70), 1, range(60, 71), id="frozen, and then alive"),
        pytest.param(lambda s: SCENE + s % 2, 1, (), id="still, with the least noise"),
        pytest.param(lambda s: SCENE + s // 80, 80, (), id="still, with rare key frames"),
        pytest.param(lambda _: 0 * SCENE, 1, (), id="black"),
    ],
)
def test_only_an_exactly_repeated_image_is_frozen(draw, key_every_s, frozen_s):
    detector = freeze.FreezeDetector()
    for second in range(100):
        frame = av.VideoFrame.from_ndarray(draw(second), format="rgb24")
        frame.key_frame = second % key_every_s == 0
        assert detector.is_frozen(connection.LiveFrame(frame, second)) == (second in frozen_s)


def test_a_frozen_camera_gives_no_frames_until_it_recovers(monkeypatch):
    monkeypatch.setattr(freeze, "FROZEN_S", 0.1)
    monkeypatch.setattr(freeze, "_CHECK_EVERY_S", 0)
    with HttpCamera() as camera:
        camera.film = lambda: encode(SCENE)
        with LiveCamera(parse_address(camera.format_address("stream"))) as live:
            next(_ for _ in iter_attempts("the freeze") if "frozen" in live.problem)
            assert not live.take(None, 0)
            del camera.film
            next(_ for _ in iter_attempts("a frame") if live.take(None, 1) and not live.problem)
