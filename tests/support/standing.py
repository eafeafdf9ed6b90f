"""A standing run with the real apps in this process, and a tiny backbone."""

import contextlib
from dataclasses import replace

from neurofed import flower
from neurofed.options import spec
from server.flower_runtime.app import new_run, run_app
from server.flower_runtime.grid import ObservedGrid
from server.runs.run import Run
from support.apps import AppGrid
from support.backbones import write_tiny_resnet
from support.folders import write_image, write_parts
from worker import client_app
from workloads import registry
from workloads.training.parameters import load_state


def create_grid(on_model=client_app.ignore_model, workers=3):
    return AppGrid(dict.fromkeys(range(2, 2 + workers), client_app.build_app(on_model=on_model)))


def reopen(run):
    run.log.close()
    again = Run(run.folder)
    again.resume(training=False)
    flower.set_identity(1, flower.SERVER_NODE_ID)
    return again


class Boards:
    """A standing run on private folders. It has a burst whenever the test says so."""

    def __init__(self, folder, workload, settings, preset="pretrained", workers=3, **options):
        self.folder, self.served, run = folder, [], spec.default_spec()
        self.removed = set()
        run.MergeFrom(type(run)(workload=workload, preset=preset, workers=workers, data="c", every_s=1, **options))
        run.rounds, run.local_steps, run.trace = 100, 1, False
        run.settings.update({"data": "own", "classes": "left,right", **settings})
        self.run, self.grid = new_run(folder / "run", run), create_grid(self.served.append, workers)
        for node in self.grid.apps:
            self.grid.configs[node] = {"data-c": f"{folder}/worker-{node - 2}", "state-dir": f"{folder}/state-{node}"}

    def train(self, rounds, before_round=lambda: None, **settings):
        """Returns the newest model, and the notes of the last round."""
        self.run = reopen(self.run)
        services = replace(self.run.services, between_rounds=before_round)
        options = self.run.snapshot.spec
        options.rounds = rounds
        options.settings.update(settings)
        with contextlib.closing(self.run.log):
            observed = ObservedGrid(self.grid, self.run.log.emit)
            observed.list_removed = self.removed.intersection
            run_app(services, observed, options, 1)
        self.task = registry.load(options.workload).prepare(registry.read_settings(options), 0)
        load_state(model := self.task.build_model(), self.run.checkpoints.newest().model)
        return model.eval(), " ".join(note for note in self.run.snapshot.notes if note.startswith(f"round {rounds}:"))


def start_cameras(folder, workers=3, **options):
    write_parts(folder, write_image, [12] * workers)
    settings = {"backbone": str(write_tiny_resnet(folder / "tiny.safetensors")), "size": "16", "stages": "2"}
    return Boards(folder, "image-classification", settings, workers=workers, **options)
