"""The mission: five workers in Compose train each workload on private folders, started from the page in a browser.

The folders have drawn examples, so this shows that the whole way works. The benchmarks measure what is learned.
"""

import functools
import json
import re

import pytest
import support.processes
from PIL import Image
from support.common import need
from support.docker import PATIENCE_S, Compose, forward_published_port, need_engine, wait_until
from support.folders import CLASSES, write_folder, write_image, write_video
from support.testbed.processes import free_port

from neurofed.cluster.federation import ContainerFederation

pytestmark = [pytest.mark.e2e, pytest.mark.drill, pytest.mark.timeout(900)]

WORKERS = 5
SIDE = 96
"""Interpolation leaves out smaller images."""
write_photo = functools.partial(write_image, side=SIDE)


def count_joined(compose):
    return sum(row.seen == "idle" for row in ContainerFederation(compose.engine, compose.project).status())


def predict_class(run, _run_id, example):
    answer = json.loads(run("predict", example, "--json", "--model", "downloaded.safetensors"))
    assert {entry["class"] for entry in answer["classes"]} == set(CLASSES)


def caption(run, run_id, example):
    assert json.loads(run("caption", example, "--json", "--run", run_id))["caption"] is not None


def upscale(run, run_id, example):
    run("upscale", example, "--run", run_id, "-o", example.with_name("large.png"))
    with Image.open(example.with_name("large.png")) as large:
        assert large.size == (4 * SIDE, 4 * SIDE)


def interpolate(run, run_id, example):
    run("predict", example, "--run", run_id, "-o", example.with_name("large"))
    (file,) = example.with_name("large").iterdir()
    with Image.open(file) as large:
        assert large.size == (2 * SIDE, 2 * SIDE)


@pytest.fixture(scope="module")
def compose(tmp_path_factory):
    need("av", "video")
    compose = Compose(need_engine(), "neurofed-mission", tmp_path_factory.mktemp("compose"), "compose.yaml")
    port = free_port()
    with pytest.MonkeyPatch.context() as patch, forward_published_port(port):
        patch.setenv("NEUROFED_PAGE", f"127.0.0.1:{port}")
        compose("down", "--volumes", "--remove-orphans")
        yield compose
        compose("down", "--volumes", "--remove-orphans")


@pytest.fixture(scope="module")
def deploy_examples(compose, tmp_path_factory):
    """A function that gives the workers new folders with examples of one kind, unless they have such."""

    @functools.lru_cache(maxsize=1)
    def deploy(write):
        parts = tmp_path_factory.mktemp("parts")
        for number in range(1, WORKERS + 1):
            write_folder(parts / f"worker-{number}", write, 2, 2, seed=number)
        write_folder(parts / "test", write, 0, 2)
        parts.chmod(0o755)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("NEUROFED_WORKER_DATA", str(parts))
            patch.setenv("NEUROFED_TEST_DATA", str(parts / "test"))
            up = compose("up", "--detach", "--no-build", "--wait", timeout=600)
        assert up.returncode == 0, up.stderr
        wait_until(lambda: count_joined(compose) == WORKERS, "all workers")

    return deploy


@pytest.fixture
def page(compose, browser, deploy_examples, write):
    """The page, after the login."""
    deploy_examples(write)
    _, address, _, token = compose("exec", "--no-TTY", "aggregator", "entrypoint", "page").stdout.split()
    with browser.new_context(ignore_https_errors=True, reduced_motion="reduce") as context:
        page, errors = context.new_page(), []
        page.set_default_timeout(1000 * PATIENCE_S)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.goto(address)
        page.locator("#token").fill(token)
        page.locator("#token").press("Enter")
        yield page
    assert errors == []


@pytest.mark.parametrize(
    ("write", "workload", "preset", "use_model"),
    [
        (write_photo, "image-classification", "traffic-signs", predict_class),
        (write_photo, "super-resolution", "photos", upscale),
        (write_photo, "super-resolution", "full", upscale),  # with the losses of TAD-SR
        (write_photo, "interpolation", "small", interpolate),
        (write_video, "tclsta", "small", predict_class),
        (write_video, "video-captioning", "small", caption),
    ],
)
def test_a_run_from_the_page_shows_samples_and_cost_and_gives_a_model(
    compose, page, write, workload, preset, use_model, tmp_path
):
    run_id = f"{workload}-{preset}"
    page.locator(".start:visible").first.click()
    page.locator("#start-workload").select_option(workload)
    page.locator("#start-preset").select_option(preset)
    assert [page.locator(f"#start-{name}").input_value() for name in ("data", "workers")] == ["own", str(WORKERS)]
    page.locator("#start-rounds").fill("1")
    page.locator("#start-name").fill(run_id)
    page.get_by_role("button", name="Start", exact=True).click()

    end = compose.wait_for(run_id, "run_finished").run_finished
    assert (end.exit_code, end.reason) == (0, "")
    assert [event.round_aggregated.updates for event in compose.events(run_id, "round_aggregated")] == [WORKERS]
    page.locator("#run-name").filter(has_text=run_id).wait_for()
    page.locator("#run-state").filter(has_text="completed").wait_for()
    sample = page.locator("#samples img").first
    sample.scroll_into_view_if_needed()
    # Playwright's own wait for a script polls with `eval`, which the page's content security policy forbids
    wait_until(lambda: sample.evaluate("image => image.naturalWidth > 0"), "a sample")
    if workload == "super-resolution":
        assert page.locator("#quality-title").inner_text() == "PSNR in dB"
        wait_until(lambda: sample.evaluate("image => image.width >= 380"), "a large sample")
    page.get_by_text("The chips in detail").click()
    page.locator("#energy", has_text=re.compile(r"\d\s.?J")).wait_for()

    with page.expect_download() as download:
        page.locator("#model-link").click()
    download.value.save_as(tmp_path / "downloaded.safetensors")
    (tmp_path / "runs").mkdir()
    assert compose("cp", f"aggregator:/runs/{run_id}", str(tmp_path / "runs")).returncode == 0

    def run(*arguments):
        done = support.processes.run(*map(str, arguments), folder=tmp_path)
        assert done.returncode == 0, done.stderr
        return done.stdout

    write_folder(tmp_path / "new", write, 1, 0, seed=9)
    use_model(run, run_id, next((tmp_path / "new").rglob("0.*")))
