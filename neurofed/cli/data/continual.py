"""Options of runs whose data change: when they train, and what they do against forgetting."""

from __future__ import annotations

import click

CONTINUAL_OPTIONS = (
    click.option(
        "--new-examples",
        default=0,
        help="With --data: after each burst of rounds, wait until the workers have this many new examples.",
    ),
    click.option("--every-s", default=0.0, help="Train a burst of rounds every so many seconds, such as 86400."),
    click.option("--burst", default=0, help="With --new-examples or --every-s: rounds between two waits. Default: 1."),
    click.option(
        "--warm-up",
        default=0,
        help="Number of first rounds that train all layers, replay nothing, and do not wait in between.",
    ),
    click.option(
        "--max-drop",
        default=0.0,
        help="With --data: do not use a new model that loses more accuracy than this, such as 0.02, on held-out data. "
        "Default: use every model.",
    ),
    click.option("--late-layers", default=0, help="Train only this many layers at the network's end. Default: all."),
    click.option(
        "--replay", default=0, help="Examples of earlier rounds that each worker remembers and trains on again."
    ),
)
