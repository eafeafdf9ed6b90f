"""Writes captions for the scenes of MovingCaptions, in five forms, and reads the facts back from a caption.

A scene has an actor, which does something, and up to two other objects, which do not move. The relation is between the
actor and the second object, which is the brighter one if there are three. Some forms leave out the size or the light.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

DIGITS = ("zero", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine")
SIZES = ("small", "large")
LIGHTS = ("dim", "bright")
ACTIONS: Mapping[str, tuple[str, ...]] = {
    "left": ("moves to the left", "slides to the left", "goes to the left"),
    "right": ("moves to the right", "slides to the right", "goes to the right"),
    "up": ("moves up", "rises", "goes up"),
    "down": ("moves down", "sinks", "goes down"),
    "circle": ("moves in a circle", "circles", "goes around in a circle"),
    "still": ("stands still", "rests", "does not move"),
}
"""Actions of an actor, and the phrases for them, the simplest first. "up" is towards row 0."""
RELATIONS: Mapping[str, tuple[str, ...]] = {
    "left": ("left of", "on the left of"),
    "right": ("right of", "on the right of"),
    "above": ("above", "over"),
    "below": ("below", "under"),
}
"""Position of the actor relative to the second object, and the phrases for it."""
_TAILS = ("while a {} waits", "and a {} waits", "with a {} nearby")
_ACTORS = (
    "a {size} {light} {digit}",
    "the {light} {digit}",
    "a {size} {digit}",
    "this {size} and {light} {digit}",
    "there is a {light} {digit} that",
)


@dataclass(frozen=True, slots=True)
class Scene:
    """What a clip shows. Objects are digits. The first one is the actor."""

    digits: tuple[int, ...]
    sizes: tuple[int, ...]
    """Indices of `SIZES`."""
    lights: tuple[int, ...]
    """Indices of `LIGHTS`."""
    action: str
    relation: str = ""
    """Position of the actor relative to the second object. Empty if the actor is alone."""


def write_captions(scene: Scene, rng: np.random.Generator) -> list[tuple[str, ...]]:
    """Write five captions of a scene. Each has another form for the actor. The other phrases are chosen at random."""
    return [_write_sentence(scene, actor, rng) for actor in _ACTORS]


def write_oracle_caption(scene: Scene) -> tuple[str, ...]:
    """The complete caption in the simplest words, written from the known scene."""
    return _write_sentence(scene, _ACTORS[0], None)


def _write_sentence(scene: Scene, actor: str, rng: np.random.Generator | None) -> tuple[str, ...]:
    def choose(ways: Sequence[str]) -> str:
        return ways[0] if rng is None else ways[int(rng.integers(len(ways)))]

    parts = [
        actor.format(size=SIZES[scene.sizes[0]], light=LIGHTS[scene.lights[0]], digit=DIGITS[scene.digits[0]]),
        choose(ACTIONS[scene.action]),
    ]
    if len(scene.digits) > 1:
        parts += [choose(RELATIONS[scene.relation]), f"a {SIZES[scene.sizes[1]]} {DIGITS[scene.digits[1]]}"]
    if len(scene.digits) > 2:
        parts.append(choose(_TAILS).format(DIGITS[scene.digits[2]]))
    return tuple(" ".join(parts).split())


def list_words() -> list[str]:
    """Every word that a caption can have, in alphabetical order."""
    phrases = [*DIGITS, *SIZES, *LIGHTS, *_TAILS, *_ACTORS]
    phrases += [way for ways in (*ACTIONS.values(), *RELATIONS.values()) for way in ways]
    return sorted({"a"} | {word for phrase in phrases for word in phrase.split() if "{" not in word})


@dataclass(frozen=True, slots=True)
class CaptionFacts:
    """The facts that a caption states. A fact is empty if the caption does not state it, or states two."""

    actor: str
    action: str
    relation: str


def parse_facts(caption: Sequence[str]) -> CaptionFacts:
    """Find the facts that a caption states, by its words."""
    text = f" {' '.join(caption)} "
    actor = next((word for word in caption if word in DIGITS), "")
    return CaptionFacts(actor, _find_meaning(text, ACTIONS), _find_meaning(text, RELATIONS))


def _find_meaning(text: str, meanings: Mapping[str, Sequence[str]]) -> str:
    matches = [name for name, ways in meanings.items() if any(f" {way} " in text for way in ways)]
    return matches[0] if len(matches) == 1 else ""


def extract_facts(scene: Scene) -> CaptionFacts:
    """The facts that a caption of a scene should state."""
    return CaptionFacts(DIGITS[scene.digits[0]], scene.action, scene.relation)
