"""Any series of corrections on a board's page, with rounds in between, keeps each example's side and class."""

import random

import pytest

from worker.data.own_data import OwnFolder
from worker.page.labels import Labeller
from worker.state import StateStore
from workloads.data.private.renames import apply_renames
from workloads.own_data import Layout

CLASSES = ("cat", "dog", "fox")


class Board:
    """Beside the folder, it keeps what the run must see: each example's class, after each step that can be undone."""

    def __init__(self, root, rng):
        self.folder, self.rng = root / "data", rng
        for label in CLASSES:
            (self.folder / label).mkdir(parents=True)
            for number in range(20):
                (self.folder / label / f"{number:03}.png").write_text(f"{label} {number}")
        self.labeller = Labeller(self.folder, lambda: None)
        self.data, self.store = OwnFolder("gate", {"data-gate": str(self.folder)}), StateStore(root / "state")
        self.round = 0
        examples = self.read_round()
        self.sides = {content: held_out for content, (_, held_out) in examples.items()}
        self.history = [
            ({content: label for content, (label, _) in examples.items()}, dict(zip(CLASSES, CLASSES, strict=True)))
        ]

    def read_round(self):
        self.round += 1
        own = self.data.load_round(Layout(("images",)), self.store, "run", self.round)
        own.keep_classes(CLASSES)
        return {(self.folder / one.path).read_text(): (one.label, one.held_out) for one in (*own.train, *own.test)}

    def change(self):
        labels, names = map(dict, self.history[-1])
        label, other = self.rng.choice(sorted(names)), self.rng.choice(sorted(names))
        files = self.labeller.list_class(names[label])
        chosen = {path: files[path].read_text() for path in self.rng.sample(sorted(files), min(5, len(files) // 2))}
        kind = self.rng.choice(["relabel", "relabel", "delete", "rename", "delete class"])
        if kind == "relabel" and chosen and other != label:
            self.labeller.relabel(list(chosen), names[other])
            labels |= dict.fromkeys(chosen.values(), other)
        elif kind == "delete" and chosen:
            self.labeller.delete(list(chosen))
            labels = {content: label for content, label in labels.items() if content not in chosen.values()}
        elif kind == "rename":
            self.labeller.rename_class(names[label], name := f"{label} {self.round}")
            names[label] = name
        elif kind == "delete class" and len(names) > 2:
            self.labeller.delete_class(names.pop(label))
            labels = {content: kept for content, kept in labels.items() if kept != label}
        else:
            return
        self.history.append((labels, names))

    def undo(self):
        if step := self.labeller.get_last_step():
            self.labeller.undo(step.number)
            self.history.pop()

    def check(self):
        labels, names = self.history[-1]
        assert self.read_round() == {content: (label, self.sides[content]) for content, label in labels.items()}
        assert dict(zip(CLASSES, apply_renames(self.folder, CLASSES), strict=True)).items() >= names.items()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_examples_keep_their_side_and_the_run_its_classes(tmp_path, seed):
    board = Board(tmp_path, rng := random.Random(seed))
    assert any(board.sides.values())
    for _ in range(15):
        rng.choice([board.change, board.change, board.undo])()
        board.check()
    while len(board.history) > 1:
        board.undo()
    board.check()
