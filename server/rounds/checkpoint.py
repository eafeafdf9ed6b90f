"""Checkpoints: one file after each round, with everything that a resumed run needs.

A checkpoint is a state file (see `neurofed.storage.state_file`). It has the global model, the round, the state of the
strategy, and a digest. A file is either complete or does not exist. So after a crash, the previous checkpoint is valid.
"""

from __future__ import annotations

import contextlib
import os
import re
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from neuro_engine.nesting import parse_json
from neurofed.errors import CheckpointError, DataError, StorageError
from neurofed.storage import state_file
from neurofed.storage.files import convert_write_errors, remove_temporaries, sync_folder, write_atomically
from neurofed.transport.tensors import Array, select_prefixed

KEEP_CHECKPOINTS = 3
"""The number of checkpoints that stay on disk. The older ones are used if the newest is damaged."""
_MEMORY_PREFIX = "rule/"
"""The prefix of the names in `Checkpoint.memory`. It has a slash, because names of parameters never have one."""
_START_PREFIX = "cycle-start/"
"""The prefix of the names in `Checkpoint.cycle_start`."""
_ROUND_FILE = re.compile(r"round-(\d{6,})\.safetensors")
_REPLACED_FILE = re.compile(r"replaced-(\d{6,})\.safetensors")
"""Names of checkpoints that `CheckpointStore.replace` has replaced."""
KEEP_BURSTS = 10
"""The number of bursts of a standing run whose last model stays on disk, so that the user can go back to it."""
_KEPT_FILE = re.compile(r"kept-(\d{6,})\.safetensors")
_BEST_FILE = re.compile(r"best-(\d{6,})\.safetensors")
"""The name of the best round's checkpoint, once it is no longer one of the newest."""
_PINNED_FILE = re.compile(r"pinned-(\d{6,})\.safetensors")
"""The name of the checkpoint whose model the user has pinned."""
_FALLBACK_FILE = re.compile(r"finished-(\d{6,})\.safetensors")
"""The name of the run's fallback: its last usable model before the newest training cycle."""
_REFUSED_FILE = re.compile(r"refused-(\d{6,})\.safetensors")
"""The name of the newest model that the run has refused because it was worse."""
_USED_FILE = re.compile(r"used-(\d{6,})\.safetensors")
"""The name of a model that is still in use, after the last other checkpoint with it was deleted."""
_ALL_FILES = (
    _ROUND_FILE,
    _REPLACED_FILE,
    _KEPT_FILE,
    _BEST_FILE,
    _PINNED_FILE,
    _FALLBACK_FILE,
    _REFUSED_FILE,
    _USED_FILE,
)
"""In this order, a checkpoint that is renamed during a search is still found."""
_DELETING = threading.Lock()
"""Two threads could otherwise each delete one of the two copies of a model."""
UNFINISHED_KEY: Final = "unfinished"
"""In the state of a checkpoint: whether its model still awaits its final head refit."""
MODEL_ROUND_KEY: Final = "model-of"
"""In the state of a checkpoint: the round whose model it has, if that is an earlier one."""
CYCLE_START_KEY: Final = "burst-start"
"""In the state of a checkpoint: what `server.choice.selection` remembers."""
LINEAGE_KEY: Final = "lineage"
"""In the state of a checkpoint: see `server.models.lineage`."""
SUMS_KEY: Final = "sums"
"""In the state of a checkpoint: what `server.sums.head_refit` remembers."""


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The state of a run after a round.

    Attributes:
        round_number: the round, from 1. 0 is the initial model.
        model: the global model.
        state: the state of the strategy. JSON-serialisable.
        memory: the arrays that the strategy keeps between rounds, by name, such as momentum.
        cycle_start: in a fallback, the tensors that a head refit has changed before the next cycle's training.
    """

    round_number: int
    model: Mapping[str, Array]
    state: Mapping[str, Any]
    memory: Mapping[str, Array] = field(default_factory=dict)
    cycle_start: Mapping[str, Array] = field(default_factory=dict)

    @property
    def model_round(self) -> int:
        """The round in which the model was made. It is an earlier one if the run went back to an older model."""
        return int(self.state.get(MODEL_ROUND_KEY, self.round_number))

    @property
    def is_finished(self) -> bool:
        """False if the model still awaits its last sums. Training continues from it, but nobody gets it by default."""
        return not self.state.get(UNFINISHED_KEY)

    @property
    def code_digest(self) -> str:
        """The digest of the user's package that has trained the model. Empty if none was recorded."""
        return str(self.state.get(LINEAGE_KEY, {}).get("code_digest", ""))

    def attribute_to(self, other_code: str) -> Checkpoint:
        """This checkpoint, with a model that `other_code` has trained. An empty digest changes nothing."""
        if not other_code:
            return self
        return replace(self, state={**self.state, LINEAGE_KEY: {**self.state[LINEAGE_KEY], "code_digest": other_code}})


class CheckpointStore:
    """The checkpoints of one run, in one folder.

    Args:
        folder: the folder.
        list_used_rounds: returns the rounds whose models are in use. The store never deletes the last copy of these.
    """

    def __init__(self, folder: Path, list_used_rounds: Callable[[], Collection[int]] = tuple) -> None:
        self.folder, self._list_used_rounds = folder, list_used_rounds

    def save(self, checkpoint: Checkpoint, best_round: int | None = None) -> Path:
        """Write a checkpoint, and delete all but the newest ones and that of `best_round`. Returns its path.

        Raises:
            StorageError: if the file cannot be written. The previous checkpoints are still there.
        """
        path = self._write(checkpoint)
        last_old = checkpoint.round_number - KEEP_CHECKPOINTS
        replaced = [old for old in self._list_files(_REPLACED_FILE) if _parse_round(old) <= last_old]
        unneeded = [old for old in self._list_files(_FALLBACK_FILE)[1:] if _parse_round(old) not in (0, best_round)]
        # A replaced checkpoint comes last, as it has the model that its round made
        for old in (*self._list_files(_BEST_FILE), *self._list_files()[KEEP_CHECKPOINTS:], *replaced):
            if _parse_round(old) != best_round:
                unneeded.append(old)
                continue
            with convert_write_errors(old):
                old.replace(self.folder / f"best-{best_round:06d}.safetensors")
        self._delete([*unneeded, *self._list_files(_USED_FILE)])
        return path

    def save_fallback(self, checkpoint: Checkpoint) -> Path:
        """Write the model that the run falls back on. That of round 0 stays for good.

        Raises:
            StorageError: if the file cannot be written.
        """
        path = self._write(checkpoint, "finished")
        later = [other for other in self._list_files(_FALLBACK_FILE) if _parse_round(other) > checkpoint.round_number]
        self._delete(later)  # they are of rounds that the run now repeats
        return path

    def save_refused(self, checkpoint: Checkpoint) -> None:
        """Write a model that the run does not keep, in place of the last such one. The user may still choose it.

        Raises:
            StorageError: if the file cannot be written.
        """
        path = self._write(checkpoint, "refused")
        self._delete([other for other in self._list_files(_REFUSED_FILE) if other != path])

    def read_tensor_names(self) -> Iterator[str]:
        """The names in the checkpoints of the newest rounds. Only their headers are read, and only on demand."""
        for path in self._list_files():
            yield from state_file.read_names(path)

    def load_fallback(self) -> Checkpoint | None:
        """The newest fallback, or else the end of the last cycle. None if the run has had no usable model."""
        return next(self._load_valid(_FALLBACK_FILE, _KEPT_FILE), None)

    def _write(self, checkpoint: Checkpoint, kind: str = "round") -> Path:
        """Write a checkpoint. Partial files that a crash has left are deleted first, to free their space."""
        remove_temporaries(self.folder)
        path = self.folder / f"{kind}-{checkpoint.round_number:06d}.safetensors"
        metadata = {"round": checkpoint.round_number, "state": checkpoint.state}
        memory = {_MEMORY_PREFIX + name: array for name, array in checkpoint.memory.items()}
        start = {_START_PREFIX + name: array for name, array in checkpoint.cycle_start.items()}
        state_file.write(path, {**checkpoint.model, **memory, **start}, metadata)
        return path

    def keep(self, saved: Checkpoint) -> None:
        """Keep a checkpoint for longer. One without a new model is not kept, as it would only displace another.

        Raises:
            StorageError: if the file cannot be written.
        """
        suffix = f"{saved.round_number:06d}.safetensors"
        kept = self._list_files(_KEPT_FILE)
        if kept and saved.model_round <= _parse_round(kept[0]) < saved.round_number:
            return
        path = self.folder / f"kept-{suffix}"
        with convert_write_errors(path):
            write_atomically(path, (self.folder / f"round-{suffix}").read_bytes())
        self._delete(self._list_files(_KEPT_FILE)[KEEP_BURSTS:])

    def replace(self, newer: Checkpoint) -> None:
        """Replace the checkpoint of the same round. `load_all` still returns the replaced one, until it is old.

        Raises:
            StorageError: if the file cannot be written. The checkpoint is then unchanged.
        """
        path = self.folder / f"round-{newer.round_number:06d}.safetensors"
        replaced = self.folder / f"replaced-{newer.round_number:06d}.safetensors"
        if not replaced.exists():  # else the checkpoint is already a replacement
            _link_or_copy(path, replaced)
        self._write(newer)

    def pin(self, checkpoint: Checkpoint) -> None:
        """Keep the model of a checkpoint until `unpin`. This is safe while the run continues.

        Raises:
            StorageError: if the file cannot be written.
        """
        self._write_model(checkpoint, "pinned")

    def _write_model(self, checkpoint: Checkpoint, kind: str) -> None:
        """Write a checkpoint under the round of its model."""
        name = f"{kind}-{checkpoint.model_round:06d}.safetensors"
        state = dict(checkpoint.state)
        state.pop(MODEL_ROUND_KEY, None)
        memory = {_MEMORY_PREFIX + key: array for key, array in checkpoint.memory.items()}
        draft = self.folder.parent / name  # not in this folder, whose partial files `save` deletes
        state_file.write(draft, {**checkpoint.model, **memory}, {"round": checkpoint.model_round, "state": state})
        with convert_write_errors(draft):
            draft.replace(self.folder / name)
            sync_folder(self.folder)

    def unpin(self, kept_round: int | None = None) -> None:
        """Delete the pinned checkpoints, except that with the model of `kept_round`."""
        with contextlib.suppress(StorageError):
            self._delete([path for path in self._list_files(_PINNED_FILE) if _parse_round(path) != kept_round])

    def find_pinned_round(self) -> int | None:
        """The round of the newest pinned model; None if there is none."""
        return next(map(_parse_round, self._list_files(_PINNED_FILE)), None)

    def delete_unused(self) -> None:
        """Delete the models that have only stayed because they were in use, and are no longer."""
        with contextlib.suppress(StorageError):
            self._delete(self._list_files(_USED_FILE))

    def _delete(self, paths: Collection[Path]) -> None:
        """Delete checkpoints, but keep each model that is in use. Only this method deletes any."""
        used_rounds = self._list_used_rounds() if paths else ()
        with _DELETING:
            for path in paths:
                model = _identify_model(path) if used_rounds else None
                with convert_write_errors(path):
                    if model is None or model[0] not in used_rounds or self._has_other_copy(path, *model):
                        path.unlink(missing_ok=True)
                    elif model[0] == _parse_round(path):
                        path.replace(self.folder / f"used-{model[0]:06d}.safetensors")
                    else:
                        with contextlib.suppress(DataError):  # a damaged file has no model to keep
                            self._write_model(_load(path), "used")
                        path.unlink()

    def _has_other_copy(self, path: Path, model_round: int, is_finished: bool) -> bool:
        others = (other for pattern in _ALL_FILES for other in self._list_files(pattern) if other != path)
        return any(_identify_model(other) in ((model_round, is_finished), (model_round, True)) for other in others)

    def load_all(self) -> list[Checkpoint]:
        """All valid checkpoints: the newest first, and those that stay for another reason last."""
        return list(self._load_valid(*_ALL_FILES))

    def _load_valid(self, *patterns: re.Pattern[str]) -> Iterator[Checkpoint]:
        for pattern in patterns:
            for path in self._list_files(pattern):
                with contextlib.suppress(DataError, ValueError, KeyError, TypeError):
                    yield _load(path)

    def newest(self, on_skipped: Callable[[Path, str], object] = lambda _path, _reason: None) -> Checkpoint | None:
        """Load the newest valid checkpoint. Returns None if the run has no checkpoints.

        This only reads files, so it is safe while the run continues.

        Args:
            on_skipped: called for each newer checkpoint that is damaged, with its path and the reason.

        Raises:
            CheckpointError: if the run has checkpoints, but all are damaged.
        """
        errors = []
        for path in self._list_files():
            try:
                return _load(path)
            except (DataError, ValueError, KeyError, TypeError) as error:
                errors.append(f"{path.name}: {error}")
                on_skipped(path, str(error))
        if errors:
            raise CheckpointError(f"no checkpoint in {self.folder} can be read: {'; '.join(errors)}")
        return None

    def _list_files(self, pattern: re.Pattern[str] = _ROUND_FILE) -> list[Path]:
        """Checkpoint files, newest round first."""
        if not self.folder.is_dir():
            return []
        found = {int(m[1]): p for p in self.folder.iterdir() if (m := pattern.fullmatch(p.name))}
        return [found[round_number] for round_number in sorted(found, reverse=True)]


def _link_or_copy(path: Path, other: Path) -> None:
    with convert_write_errors(other):
        try:
            os.link(path, other)
        except OSError:  # exFAT and some shared folders have no hard links
            write_atomically(other, path.read_bytes())


def _parse_round(path: Path) -> int:
    return int(path.stem.partition("-")[2])


def _identify_model(path: Path) -> tuple[int, bool] | None:
    """The round of a checkpoint's model, and whether it is finished. None if the file's header is damaged."""
    try:
        facts = parse_json(state_file.read_facts_text(path))
        checkpoint = Checkpoint(facts["round"], {}, facts["state"])
        return checkpoint.model_round, checkpoint.is_finished
    except (ValueError, KeyError, TypeError, AttributeError):
        return None


def _load(path: Path) -> Checkpoint:
    arrays, metadata = state_file.read(path)
    if path.name.partition("-")[2] != f"{metadata['round']:06d}.safetensors":
        raise ValueError(f"the checkpoint is of round {metadata['round']}, but its file name has another round")
    model = {name: array for name, array in arrays.items() if not name.startswith((_MEMORY_PREFIX, _START_PREFIX))}
    memory = select_prefixed(arrays, _MEMORY_PREFIX)
    return Checkpoint(metadata["round"], model, metadata["state"], memory, select_prefixed(arrays, _START_PREFIX))
