"""Distillation from the global model, for clients that lack some classes. The idea is that of FedLEC.

A client's own labels teach it to forget the classes that it lacks. So it adds its label counts to the scores, which
corrects its bias, and learns the missing classes from the global model.

python examples/distillation.py
"""

import torch
import torch.nn.functional as F
from sklearn.datasets import load_digits
from torch.utils.data import TensorDataset, random_split

import neurofed
from neuro_engine.layers import Readout, SpikingLinear


def create_model():
    """Two layers, for inputs (T, B, 64)."""
    return torch.nn.Sequential(SpikingLinear(64, 64), Readout(64, 10))


def train(model, batches, optimizer, context):
    """One client's round."""
    is_missing = context.label_counts == 0
    for inputs, targets in batches:
        frames = inputs.transpose(0, 1)
        scores = model(frames)
        with torch.no_grad():
            taught = context.global_model(frames).softmax(1)
        loss = F.cross_entropy(scores + (context.label_counts + 1).log(), targets)
        forgetting = F.mse_loss(scores.softmax(1) * is_missing, taught * is_missing, reduction="sum") / len(targets)
        optimizer.zero_grad()
        (loss + forgetting).backward()
        optimizer.step()
        context.log(loss=loss, forgetting=forgetting)


METHOD = {"train": train, "steps": 4, "lr": 0.01}
"""Arguments of `federate`, and of `define_workload` for real workers."""

if __name__ == "__main__":
    torch.manual_seed(0)
    images, labels = map(torch.tensor, load_digits(return_X_y=True))
    data, test = random_split(TensorDataset(images / 16, labels), [1300, 497])
    neurofed.federate(create_model, data, test, workers=5, partition="dirichlet", alpha=0.1, rounds=8, **METHOD)
