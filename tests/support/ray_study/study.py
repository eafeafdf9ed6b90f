"""A user's script: `study.py MARKS KILL OPTION...` trains the runs `here` and `ray`, in a folder named like MARKS.

MARKS is a folder that both nodes see. With KILL as 1, the second node dies within a task of round 3.
"""

import sys
from pathlib import Path

import layers
import torch
import torch.nn.functional as F

import neurofed

marks, kills, *chosen = Path(sys.argv[1]), sys.argv[2] == "1", *sys.argv[3:]
layers.GAIN = 1.5
torch.manual_seed(0)
*clients, test = ((inputs, inputs[:, :3].argmax(1)) for inputs in torch.rand(7, 24, 8))
net = layers.Net()
net.output.weight.register_hook(lambda gradient: gradient * torch.arange(12).remainder(2))


def loss(outputs, targets):
    layers.meet_other_node(marks)
    return F.cross_entropy(outputs, targets) + 0.1 * net.hidden.weight.square().sum()  # `net` is the copy that trains


def train(model, batches, optimizer, context):
    context.state["rounds"] = context.state.get("rounds", 0) + 1
    for inputs, targets in batches:
        optimizer.zero_grad()
        outputs = model(inputs)
        (value := loss(outputs, targets) / context.state["rounds"] + 0.01 * context.client * outputs.mean()).backward()
        optimizer.step()
        context.log(loss=value)


def after_round(row):
    if kills and row["round"] == 2:
        (marks / "kill").touch()


OPTIONS = {
    "top-k": {"codec": "top-k"},
    "scaffold": {"strategy": "scaffold"},
    "dropouts": {"client_dropout": 0.2},
    "train": {"train": train},
}
options = {key: value for name in chosen for key, value in OPTIONS[name].items()}
options |= {"loss": loss, "rounds": 5, "batch_size": 8, "optimizer": "sgd", "lr": 0.1, "out": marks.name}
neurofed.federate(net, clients, test, **options, run_id="here", progress=False)
neurofed.federate(net, clients, test, **options, run_id="ray", progress=after_round, ray="127.0.0.1:6379")
