"""The peer: Flower's FedAvg fine-tunes all layers of the ReLU network in plain torch.

In round 1, the five clients train only the head, on features that they compute once: with so few rounds, a new head
would hold the other layers back. In each later round they train one epoch: AdamW, batches of 16, mirrored images,
channels last. The statistics of the batch norms are averaged like weights, which suits IID data.

The learning rate is constant, and lower in the last round. So all rounds but the last are the same for any budget, and
a stopped benchmark continues from the model of any round. The peer's CPU time counts only training and aggregation:
starting processes, decoding, transport, evaluation and tuning are free. Its bytes are those of the tensors.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path

import torch
from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
from flwr.serverapp.strategy import FedAvg
from safetensors.torch import load_file, save_file
from torch import Tensor, nn

from benchmarks.pretrained.photos import Photos, PhotoSet
from benchmarks.pretrained.relu import scale_pixels
from benchmarks.support.ledger import Ledger, Row
from neuro_engine.models.pretrained import load_relu_network
from neurofed import flower
from workloads.readers.squares import SquareReader

_Tensors = dict[str, Tensor]
_BATCH, _HEAD_LR_FACTOR, _LAST_LR_FACTOR = 16, 10.0, 0.3
_FIRST_ROUND_LR, _FIRST_ROUND_EPOCHS = 1e-2, 15
_LRS = (3e-5, 1e-4, 3e-4, 1e-3, 3e-3)
_FIRST_LR = 2
"""Index of the learning rate at which the search begins."""


@dataclass
class FlowerPeer:
    """Trains and scores the peer. Each round is a row of the ledger, and its model is a file in `folder`."""

    ledger: Ledger
    folder: Path
    photos: PhotoSet
    backbone: str
    reader: SquareReader

    def tune_lr(self, rounds: int) -> float:
        """The learning rate that is more accurate on the held-out training images than its neighbours, for seed 0."""

        def measure_error(index: int) -> float:
            lr = _LRS[index]
            for number in range(1, rounds + 1):
                self._train_once(lr, 0, number)
            key = {"variant": "Flower, tuning", "lr": lr, "rounds": rounds}
            work = partial(self._score, self._name_file(lr, 0, rounds), self.photos.list_training(held_out=True))
            return 1 - float(self.ledger.once(key, work, needed=True)["accuracy"])

        best = _FIRST_LR
        while (better := min(range(max(0, best - 1), min(len(_LRS), best + 2)), key=measure_error)) != best:
            best = better
        return _LRS[best]

    def measure(self, lr: float, seed: int, budget_s: float) -> Row:
        """Train for `budget_s` CPU seconds, but for at least three rounds, and score the model on the test images."""
        rounds = [self._train_once(lr, seed, number) for number in (1, 2)]
        while sum(times_s := [row["train_cpu_s"] for row in rounds]) + 2 * min(times_s[1:]) <= budget_s:
            rounds.append(self._train_once(lr, seed, len(rounds) + 1))
        rounds.append(self._train_once(lr, seed, len(rounds) + 1, last=True))
        scores = self._score(self._name_file(lr, seed, len(rounds), last=True), self.photos.list_test())
        totals = {"run_cpu_s": sum(row["train_cpu_s"] for row in rounds), "bytes": sum(row["bytes"] for row in rounds)}
        return {"accuracy": scores["accuracy"], "lr": lr, "rounds": len(rounds), **totals}

    @cached_property
    def _model(self) -> nn.Sequential:
        backbone = load_relu_network(self.backbone)
        with torch.no_grad():
            head = nn.Linear(backbone(torch.zeros(1, 3, 32, 32)).shape[1], len(self.photos.classes))
        model = nn.Sequential(backbone, nn.AdaptiveAvgPool2d(1), nn.Flatten(), head).requires_grad_()
        for parameter in head.parameters():
            nn.init.zeros_(parameter)
        torch.optim.AdamW(model.parameters())  # the first one imports much of torch, which is no part of a round
        self.folder.mkdir(exist_ok=True)
        save_file({name: value.contiguous() for name, value in model.state_dict().items()}, self._name_file(0, 0, 0))
        return model

    def _name_file(self, lr: float, seed: int, number: int, *, last: bool = False) -> Path:
        name = ("initial", f"head-{seed}", f"{lr:g}-{seed}-{number}{'-last' * last}")[min(number, 2)]
        return self.folder / f"{name}.safetensors"

    def _train_once(self, lr: float, seed: int, number: int, *, last: bool = False) -> Row:
        lr = lr if number > 1 else _FIRST_ROUND_LR
        key = {"variant": "Flower, round", "lr": lr, "seed": seed, "round": number, "last": last}
        return self.ledger.once(key, partial(self._train_round, lr, seed, number, last=last), needed=True)

    def _train_round(self, lr: float, seed: int, number: int, *, last: bool) -> Row:
        model, shares = self._model, [(one.read(self.reader), one.labels) for one in self.photos.list_shares(seed)]
        sent = ArrayRecord(load_file(self._name_file(lr, seed, number - 1)))
        generator = torch.Generator().manual_seed(1000 * seed + number)
        flower.set_identity(flower.LOCAL_RUN_NUMBER, flower.SERVER_NODE_ID)
        began_s, replies, moved_bytes = time.process_time(), [], 0
        for node, (pixels, labels) in enumerate(shares, 2):
            model.load_state_dict(sent.to_torch_state_dict())
            train = _train_epoch if number > 1 else _train_head
            changed = train(model.train(), pixels, labels, lr * _LAST_LR_FACTOR if last else lr, generator)
            update, weight = ArrayRecord(changed), MetricRecord({"num-examples": len(labels)})
            task = Message(RecordDict({"arrays": sent}), dst_node_id=node, message_type="train")
            replies.append(Message(RecordDict({"arrays": update, "metrics": weight}), reply_to=task))
            moved_bytes += sent.count_bytes() + update.count_bytes()
        mean, _ = FedAvg().aggregate_train(number, replies)
        assert mean is not None
        train_cpu_s = time.process_time() - began_s
        whole = sent.to_torch_state_dict() | mean.to_torch_state_dict()
        tensors = {name: value.contiguous() for name, value in whole.items()}
        save_file(tensors, self._name_file(lr, seed, number, last=last))
        return {"train_cpu_s": train_cpu_s, "bytes": moved_bytes}

    @torch.no_grad()
    def _score(self, file: Path, photos: Photos) -> Row:
        model = self._model.eval()
        model.load_state_dict(load_file(file))
        logits = torch.cat([model(scale_pixels(batch)) for batch in photos.read(self.reader).split(_BATCH)])
        return {
            "accuracy": float((logits.argmax(1) == photos.labels).double().mean()),
            "loss": float(nn.functional.cross_entropy(logits, photos.labels)),
        }


def _draw_batches(examples: int, rng: torch.Generator) -> tuple[Tensor, ...]:
    """Batches of equal size, because a small last one would spoil the statistics of the batch norms."""
    return torch.randperm(examples, generator=rng).tensor_split(-(-examples // _BATCH))


def _train_head(model: nn.Sequential, pixels: Tensor, labels: Tensor, lr: float, rng: torch.Generator) -> _Tensors:
    """Returns what has changed: the head, and the statistics of the batch norms."""
    body, head, batches = model[:-1], model[-1], _draw_batches(len(labels), rng)
    with torch.no_grad():
        features = torch.cat([body(scale_pixels(pixels[batch])) for batch in batches])
    labels, optimizer = labels[torch.cat(batches)], torch.optim.AdamW(head.parameters(), lr, fused=True)
    for _ in range(_FIRST_ROUND_EPOCHS):
        for batch in _draw_batches(len(labels), rng):
            _step(optimizer, head(features[batch]), labels[batch])
    frozen = dict(body.named_parameters())
    return {name: value for name, value in model.state_dict().items() if name not in frozen}


def _train_epoch(model: nn.Sequential, pixels: Tensor, labels: Tensor, lr: float, rng: torch.Generator) -> _Tensors:
    *body, weight, bias = model.parameters()
    groups: list[Row] = [{"params": body}, {"params": [weight, bias], "lr": lr * _HEAD_LR_FACTOR}]
    optimizer = torch.optim.AdamW(groups, lr, fused=True)
    for batch in _draw_batches(len(labels), rng):
        mirrored = torch.rand(len(batch), 1, 1, 1, generator=rng) < 0.5
        images = scale_pixels(torch.where(mirrored, pixels[batch].flip(3), pixels[batch]))
        _step(optimizer, model(images), labels[batch])
    return model.state_dict()


def _step(optimizer: torch.optim.Optimizer, logits: Tensor, labels: Tensor) -> None:
    optimizer.zero_grad()
    nn.functional.cross_entropy(logits, labels).backward()
    optimizer.step()
