from neurofed.v1.fleet_pb2 import Task
from server.fleet.tasks import finish_task
from server.fleet.uploads import UploadReceiver
from server.fleet.workers import Assignment, TaskOutcome, Worker


def test_a_workers_error_names_its_run_and_ends_when_it_trains_in_another():
    worker = Worker("a", 1, UploadReceiver("a", None))

    def finish(run_id, kind, error=""):
        worker.assignment = Assignment(Task(run_id=run_id, kind=kind), None, lambda _: None)
        finish_task(worker, TaskOutcome("id", error=error))
        return worker.last_error

    assert finish("one", "train", "out of memory") == "in run one: out of memory"
    assert finish("one", "train") == finish("other", "evaluate") == "in run one: out of memory"
    assert finish("one-more", "train") == ""
