"""Clients of different widths, as in HeteroFL and SFedHIFI.

The hidden layer has three groups of neurons, and a weak client trains only the first. The other groups do not change
there, so it does not upload them. Each tensor is averaged over the clients that have trained it.

python examples/widths.py
"""

import torch
import torch.nn.functional as F
from sklearn.datasets import load_digits
from torch.utils.data import TensorDataset, random_split

import neurofed
from neuro_engine.layers import Readout, SpikingLinear


class Net(torch.nn.Module):
    """Groups of 32 neurons, for inputs (T, B, 64)."""

    def __init__(self):
        super().__init__()
        self.groups = torch.nn.ModuleList(torch.nn.Sequential(SpikingLinear(64, 32), Readout(32, 10)) for _ in range(3))

    def forward(self, x, width=3):
        """The mean scores of the first groups."""
        return sum(group(x) for group in list(self.groups)[:width]) / width


def create_model():
    """The widest network."""
    return Net()


def train(model, batches, optimizer, context):
    """One client's round, with one, two or three groups."""
    for inputs, targets in batches:
        loss = F.cross_entropy(model(inputs.transpose(0, 1), width=1 + context.client % 3), targets)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        context.log(loss=loss)


class ByWidth:
    """Federated averaging of each tensor, without the clients that lack it."""

    def aggregate(self, model, updates):
        """The new global model."""
        for name in model:
            if owners := [u for u in updates if name in u.changed]:
                model[name] = sum(u.examples * u.model[name] for u in owners) / sum(u.examples for u in owners)
        return model


METHOD = {"train": train, "strategy": ByWidth(), "steps": 4, "lr": 0.01}
"""Arguments of `federate`, and of `define_workload` for real workers."""

if __name__ == "__main__":
    torch.manual_seed(0)
    images, labels = map(torch.tensor, load_digits(return_X_y=True))
    data, test = random_split(TensorDataset(images / 16, labels), [1300, 497])
    neurofed.federate(create_model, data, test, workers=3, rounds=6, **METHOD)
