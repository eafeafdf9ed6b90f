"""A user's module beside the script `study.py`. No node has this file."""

import os
import time
from pathlib import Path

import torch
from torch import nn

GAIN = 1.0
"""The script changes it."""


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.hidden = nn.Linear(8, 12)
        self.output = nn.Linear(12, 3)

    def forward(self, inputs):
        return self.output(torch.tanh(GAIN * self.hidden(inputs)))


def meet_other_node(marks):
    """On a node: wait until both nodes train. If `marks` has the file `kill`, the second one dies here."""
    home = Path.home()
    if home.name not in ("first", "second"):
        return
    (marks / home.name).touch()
    while not ((marks / "first").exists() and (marks / "second").exists()):
        time.sleep(0.05)
    if home.name == "second" and (marks / "kill").exists():
        (marks / "killed").write_text(os.environ["NEUROFED_EXAMPLE_CACHE"])
        (home.parent / "kill-second").write_text("\n")
        time.sleep(3600)
