"""Selection of the clients whose firing rates change most. The idea is that of SFedCA.

If a class fires differently than after a client's last round, the client still has something to teach. It reports that
change as its credit. In the paper all candidates train first; here the last credit decides, which saves their energy.

python examples/firing_rate_selection.py
"""

import math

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
    """One client's round. Its state has the firing rates of its last one."""
    for inputs, targets in batches:
        loss = F.cross_entropy(model(inputs.transpose(0, 1)), targets)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        context.log(loss=loss)
    rates = torch.zeros(10)
    with torch.no_grad():
        for inputs, targets in batches:
            rates.index_add_(0, targets, model[0](inputs.transpose(0, 1)).mean((0, 2)))
    rates /= context.label_counts.clamp(min=1)
    credit = (rates - context.state.get("rates", 0)).abs().sum()
    context.state["rates"] = rates
    return {"credit": credit}


class ByCredit:
    """Selects new clients first, and then those with the highest credit. A waiting client's credit grows."""

    def __init__(self, per_round=2):
        self.per_round = per_round
        self.credits = {}

    def select_clients(self, clients, round_number):
        """The clients of the next round."""
        return sorted(clients, key=lambda client: -self.credits.get(client, math.inf))[: self.per_round]

    def aggregate(self, model, updates):
        """Note the credits, and average."""
        self.credits = {client: 2 * credit for client, credit in self.credits.items()}
        self.credits |= {u.client: u.metrics["credit"] for u in updates}
        total = sum(u.examples for u in updates)
        return {name: sum(u.examples / total * u.model[name] for u in updates) for name in model}


METHOD = {"train": train, "strategy": ByCredit(), "steps": 4, "lr": 0.01}
"""Arguments of `federate`, and of `define_workload` for real workers."""

if __name__ == "__main__":
    torch.manual_seed(0)
    images, labels = map(torch.tensor, load_digits(return_X_y=True))
    data, test = random_split(TensorDataset(images / 16, labels), [1300, 497])
    neurofed.federate(create_model, data, test, workers=6, partition="dirichlet", alpha=1.0, rounds=10, **METHOD)
