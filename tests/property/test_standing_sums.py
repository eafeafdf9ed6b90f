"""Boards come and go, and their files change. After each burst, the totals are those of today's files."""

import itertools
import random
from collections import defaultdict

import numpy as np
import pytest
from support.folders import CLASSES, write_folder, write_image
from support.standing import start_cameras

from neurofed.events.preparation import find_sums_warnings
from neurofed.transport.record_names import SUMS_STEP
from server.sums.collection import SumsCollector
from worker import client_app
from worker.sums.summed_examples import SumsSelection, find_pending
from workloads.own_data import Example, OwnData

pytestmark = pytest.mark.slow
ACTIONS = ("join", "leave", "come_back", "remove", "add", "move", "delete", "restore", "relabel", "restart")


class Fleet:
    """Does what owners do. It notes the totals, and the images and labels in each board's sums."""

    def __init__(self, folder, seed, trusts, monkeypatch):
        self.folder, self.trusts = folder, trusts
        self.random, self.pixels, self.names = random.Random(seed), np.random.default_rng(99), itertools.count(100)
        self.boards = start_cameras(folder, 4, min_workers=1)
        self.grid = self.boards.grid
        self.away, self.deleted, self.sent = {}, [], defaultdict(list)
        self.totals, self.summed = None, {}
        for node, config in self.grid.configs.items():
            config["trust-aggregator"] = trusts(node)
        select, collect = SumsSelection.select, SumsCollector.collect

        def note_examples(selection):
            own = select(selection)
            node = int(own.folder.name.split("-")[1]) + 2
            self.sent[node].append({((own.folder / e.path).read_bytes(), e.label) for e in own.train})
            return own

        def note_totals(collector, config):
            totals = collect(collector, config)
            if config[SUMS_STEP] == 0 and totals.any():  # the aggregator refuses totals without examples
                self.totals = totals
                self.summed = {node: self.sent[node][-1] for node in self.grid.apps}
            return totals

        monkeypatch.setattr("server.choice.trials.find_failed", lambda _: None)  # `relabel` makes wrong labels
        monkeypatch.setattr(SumsSelection, "select", note_examples)
        monkeypatch.setattr(SumsCollector, "collect", note_totals)

    def train(self, round_number):
        """The model keeps its earlier totals if the new ones would lose the classes of a board that is away."""
        earlier = self.totals, self.summed
        model, _ = self.boards.train(round_number)
        if "and so the classes" in self.boards.run.snapshot.renewal.obstacle:
            assert self.away
            self.totals, self.summed = earlier
        return model

    def get_folder(self, node):
        return self.folder / f"worker-{node - 2}"

    def list_files(self, node):
        return sorted(self.get_folder(node).glob("train/**/*.png"))

    def draw_files(self, node):
        files = self.list_files(node)
        return self.random.sample(files, min(len(files) - 2, self.random.choice([1, 4, 10])))

    def join(self, _):
        node = max(self.grid.configs) + 1
        write_folder(self.get_folder(node), write_image, self.random.choice([6, 14]), 2, seed=node)
        state = f"{self.folder}/state-{node}"
        config = {"data-c": str(self.get_folder(node)), "state-dir": state, "trust-aggregator": self.trusts(node)}
        self.grid.configs[node] = config
        self.restart(node)

    def leave(self, node):
        if len(self.grid.apps) > 1:
            self.away[node] = self.grid.apps.pop(node)

    def come_back(self, _):
        self.grid.apps |= self.away
        self.away.clear()

    def remove(self, node):
        self.leave(node)
        if self.away.pop(node, None):
            self.boards.removed.add(f"board-{node}")

    def add(self, node):
        for label in self.random.choices(CLASSES, k=self.random.choice([1, 6, 12])):
            write_image(self.get_folder(node) / "train" / label / str(next(self.names)), label, self.pixels)

    def move(self, node):
        for file in self.draw_files(node):
            (file.parent / "visit").mkdir(exist_ok=True)
            file.rename(file.parent / "visit" / f"{next(self.names)}.png")

    def delete(self, node):
        for file in self.draw_files(node):
            self.deleted.append((file, file.read_bytes()))
            file.unlink()

    def restore(self, _):
        while len(self.deleted) > self.random.choice([0, 1]):
            file, content = self.deleted.pop()
            file.write_bytes(content)

    def relabel(self, node):
        for file in self.draw_files(node):
            other = "right" if "left" in file.parts else "left"
            file.rename(self.get_folder(node) / "train" / other / f"{next(self.names)}.png")

    def restart(self, node):
        """The aggregator restarts before each burst."""
        self.grid.apps[node] = client_app.build_app()
        self.grid.states.pop(node, None)

    def check_pages(self):
        """Whatever the totals lack of today's boards and files is shown."""
        snapshot = self.boards.run.snapshot
        is_held = bool(snapshot.renewal.obstacle and not snapshot.renewal.unchanged)
        waiting = 0
        for node in self.grid.apps:
            folder = self.get_folder(node)
            paths = [file.relative_to(folder) for file in self.list_files(node)]
            examples = [Example(str(path), path.parts[1]) for path in paths]
            pending = find_pending(self.folder / f"state-{node}/flower-1", "c", folder, examples)
            assert bool(pending.obstacle) == is_held
            if not is_held:
                today = {((folder / example.path).read_bytes(), example.label) for example in examples}
                assert pending.changed == len({image for image, _ in today ^ self.summed[node]})
                assert not pending.changed or (pending.needed and not self.trusts(node))
                waiting += pending.changed > 0
        assert ("pending-sums" in find_sums_warnings(snapshot)) == bool(is_held or waiting)
        if is_held:
            assert self.away or len(self.grid.apps) < 3 or not any(self.sent[node][-1] for node in self.grid.apps)
        else:
            assert snapshot.renewal.waiting == waiting
            assert self.summed.keys() <= {*self.grid.apps, *self.away}
            lacking = {f"board-{node}" for node in self.away if node in self.sent and node not in self.summed}
            assert lacking <= set(snapshot.renewal.absent)

    def check_totals(self, model):
        """One process adds up copies of all images, without masks or states."""
        (folder := self.folder / f"copies-{next(self.names)}").mkdir()
        examples, added = [], set()
        for node, summed in self.summed.items():
            first = {image for image, _ in next(filter(None, self.sent[node]), ())}
            for image, label in summed:
                (file := folder / f"{len(examples)}.png").write_bytes(image)
                examples.append(Example(file.name, label, unit=file.stem))
                if image not in first:
                    added.add(file.name)
        own = OwnData(folder, examples)
        own.added = frozenset(added)
        self.boards.task.use_own_data(own)
        expected = self.boards.task.compute_sums(model, 0, 0, 1, lambda *_: None)
        np.testing.assert_array_equal(self.totals, expected[: len(self.totals)])
        assert int(model.statistics.examples) == len(examples) + len(added)


@pytest.mark.parametrize(
    ("seed", "trusts"),
    [
        pytest.param(0, lambda _: False, marks=pytest.mark.drill),
        pytest.param(1, lambda _: True, marks=pytest.mark.drill),
        (2, lambda node: node % 2 == 0),
    ],
    ids=["none trusts", "all trust", "some trust"],
)
def test_the_totals_are_those_of_today_less_what_is_pending(tmp_path, monkeypatch, seed, trusts):
    fleet = Fleet(tmp_path, seed, trusts, monkeypatch)
    actions = fleet.random.sample(ACTIONS * 3, 3 * len(ACTIONS))
    for round_number in range(1, 12):
        model = fleet.train(round_number)
        fleet.check_pages()
        fleet.check_totals(model)
        for action in actions[3 * round_number - 3 :][:3]:
            getattr(fleet, action)(fleet.random.choice(sorted(fleet.grid.apps)))
    for node in itertools.filterfalse(trusts, fleet.sent):
        for one, other in itertools.combinations(fleet.sent[node], 2):
            assert len({image for image, _ in one ^ other}) not in range(1, 10)
