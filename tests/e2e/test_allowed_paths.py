"""Real workers open a run's folder only if their owner has named it."""

from support.folders import write_folder, write_image

IMAGES = ("--workload", "image-classification", "--preset", "tiny", "--rounds", "1", "--set", "workload.data=folder")


def test_a_remote_worker_trains_only_on_an_allowed_folder(federation, tmp_path):
    write_folder(tmp_path / "published", write_image, 6, 2)
    write_folder(tmp_path / "Pictures", write_image, 6, 2)
    federation.start_server("--out", "runs")
    federation.start("worker", "join", federation.address, "--name", "board", "--allow", "published")
    federation.train(*IMAGES, "--set", "workload.folder=published", run_id="allowed", workers=1)

    options = ("--address", federation.address, "--workers", "1", "--set", "workload.folder=Pictures")
    federation.command("submit", *IMAGES, *options, "--run-id", "other")
    report = federation.report("other")
    assert report["state"] == "failed"
    assert "owner has not allowed 'Pictures'" in report["reason"]
    assert not federation.events("other", "result_received")


def test_a_local_run_allows_its_own_folder(federation, tmp_path):
    write_folder(tmp_path / "Pictures", write_image, 6, 2)
    done = federation.command("run", *IMAGES, "--set", "workload.folder=Pictures", "--workers", "1", "--http", "off")
    assert done.returncode == 0, done.stderr
