"""The plain training loop of torch, as a function for `train=`."""

import torch.nn.functional as F


def train(model, batches, optimizer, context):
    for inputs, targets in batches:
        optimizer.zero_grad()
        (loss := F.cross_entropy(model(inputs), targets)).backward()
        optimizer.step()
        context.log(loss=loss)
