"""Prints predictions, and saves upscaled images."""

from __future__ import annotations

import itertools
import json
from pathlib import Path
from typing import TYPE_CHECKING

import click

from neurofed import units
from neurofed.storage.files import write_atomically

if TYPE_CHECKING:
    from workloads.prediction import Prediction


class PredictionPrinter:
    """The output of one command.

    Args:
        top: number of classes in a line.
        folder: folder for images.
        as_json: whether each line is a JSON object.

    Attributes:
        read: number of files that could be read.
    """

    def __init__(self, top: int, folder: Path, *, as_json: bool) -> None:
        self._top, self._folder, self._as_json = top, folder, as_json
        self.read, self._chip, self._time_s, self._energy_j = 0, "", 0.0, 0.0
        self._written: set[Path] = set()

    def show(self, prediction: Prediction, chip: str) -> None:
        """Print the prediction of a file as a line. The reason why a file cannot be read goes to standard error."""
        picture = str(self._save(prediction)) if prediction.png else ""
        if self._as_json:
            view = {"file": str(prediction.file), **prediction.view(chip, self._top)}
            view.pop("png", None)
            if picture:
                view["picture"] = picture
            click.echo(json.dumps(view))
        else:
            best = ", ".join(
                f"{label} {units.percent(confidence)}" for label, confidence in prediction.scores[: self._top]
            )
            line = f"{prediction.file}: {prediction.error or best or picture or prediction.caption}"
            line += f" ({picture})" if best and picture else ""
            click.echo(line.encode(errors="replace").decode().replace("\n", "\\n"), err=bool(prediction.error))
            if prediction.warning:
                click.echo(f"warning: {prediction.warning}", err=True)
        if not prediction.error:
            self.read, self._chip = self.read + 1, chip
            self._time_s += prediction.chip_s
            self._energy_j += prediction.energy_j

    def show_cost(self) -> None:
        """Print the mean cost so far, if the chip had work."""
        if self._energy_j and not self._as_json:
            cost = f"{units.duration(self._time_s / self.read)} and {units.energy(self._energy_j / self.read)}"
            click.echo(f"a prediction takes {cost} on the chip {self._chip} (modelled)", err=True)

    def has_written(self, path: Path) -> bool:
        """Whether a file is a result of this command."""
        return path.resolve() in self._written

    def _save(self, prediction: Prediction) -> Path:
        """Save an image under a name that is still free."""
        names = (f"{prediction.file.stem}{f'-{n}' if n > 1 else ''}.png" for n in itertools.count(1))
        path = next(self._folder / name for name in names if not (self._folder / name).exists())
        write_atomically(path, prediction.png)
        self._written.add(path.resolve())
        return path
