"""A person at the page of a board that watches a gate of examples/gate_cameras.py."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from neurofed.errors import DataError
from support.browser import Look
from workloads.readers.images import read_image

MARKUP = "<img src=x onerror=window.hacked=1>"


def is_night(pixels: Any) -> bool:
    return bool((pixels.max(axis=2) - pixels.min(axis=2)).mean() < 5)  # it is grey


def look_at_gate(pixels: Any) -> str:
    columns = pixels[105:125, 120:200].mean(axis=(0, 2))
    return "closed" if columns.min() < 0.6 * columns.max() else "open"


class GatePage:
    """Changes are made with the mouse and the keys alone. The files are only read, in place of looking at a frame."""

    def __init__(self, look: Look, port: str, token: str, folder: Path) -> None:
        self.page, self._folder = look.at(f"http://127.0.0.1:{port}/"), folder
        self.page.set_default_timeout(300_000)  # only a hang is as slow
        self.page.get_by_label("Token").fill(token)
        self.page.keyboard.press("Enter")

    def describe(self) -> Any:
        return self.page.evaluate("fetch('api/board').then((answer) => answer.json())")

    def add_classes(self, *names: str) -> None:
        for name in names:
            self.page.get_by_role("button", name="Add a class").click()
            self.page.get_by_label("Name", exact=True).fill(name)
            self.page.keyboard.press("Enter")
            self.page.locator("#new-class").wait_for(state="hidden")

    def try_keys_and_markup(self) -> None:
        """Label two frames with quick keys, as a class whose name is markup, and take all of that back."""
        self.add_classes(MARKUP)
        first = self._list_frames(2)
        for key in ("ArrowRight", "3", "3"):
            self.page.keyboard.press(key)
        self.page.get_by_role("button", name=f"Label as {MARKUP}").get_by_text("2", exact=True).wait_for()
        assert sorted(path.name for path in (self._folder / MARKUP).iterdir()) == first
        assert self.page.locator("#undo").inner_text() == f"Undo: 1 as {MARKUP}"
        for key in ("z", "z", "Escape"):
            self.page.keyboard.press(key)
        self.page.locator("#undo").wait_for(state="hidden")
        assert self._list_frames(2) == first
        assert self.page.evaluate("window.hacked") is None

    def label(self, count: int, *, at_night: bool = False) -> None:
        names = self._wait_for_night(count) if at_night else self._list_frames(count)
        labels = {name: self._look_at(name) for name in names}
        for label in sorted(set(labels.values())):
            chosen = [name for name in names if labels[name] == label]
            for name in chosen:
                self.page.locator(f"[data-name='{name}'] .pick").dispatch_event("click")
            self.page.get_by_role("button", name=f"Label as {label}").click()
            self.page.get_by_role("button", name=f"Undo: {len(chosen)} as {label}").wait_for()

    def discard_all(self) -> None:
        self._list_frames(1)
        self.page.get_by_role("button", name="Select all").click()
        self.page.get_by_role("button", name="Discard", exact=True).click()

    def wait_for_answers(self, *answers: str) -> None:
        for answer in answers:
            self.page.locator(".verdict", has_text=answer).wait_for()

    def check_guesses(self) -> list[bool]:
        """For each waiting frame of the night, whether the model knows it and guesses its class."""
        guesses = {"": None}
        while not all(guesses.values()):
            self.page.wait_for_timeout(300)
            guesses = {one["name"]: one["guess"] for one in self.describe()["frames"] if self._is_night(one["name"])}
        return [not one["unknown"] and one["classes"][0]["class"] == self._look_at(n) for n, one in guesses.items()]

    def _list_frames(self, count: int) -> list[str]:
        tiles = self.page.locator("#frames li")
        tiles.nth(count - 1).wait_for()
        return tiles.evaluate_all("tiles => tiles.map((tile) => tile.dataset.name)")[:count]

    def _wait_for_night(self, count: int) -> list[str]:
        """Some frames of the day wait before them: those that the model was unsure about."""
        seen, names = 0, list[str]()
        while len(names) < count:
            seen += count - len(names)
            names = list(filter(self._is_night, self._list_frames(seen)))
        return names

    def _read(self, name: str) -> Any:
        try:
            return read_image(self._folder / "unlabelled" / name)
        except (DataError, OSError):  # on a slow machine, the queue fills up
            return read_image(self._folder / "unlabelled" / ".replaced" / name)

    def _is_night(self, name: str) -> bool:
        return is_night(self._read(name))

    def _look_at(self, name: str) -> str:
        return look_at_gate(self._read(name))
