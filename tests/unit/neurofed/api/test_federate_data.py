"""`federate` takes data as researchers have them, and the module gets what a DataLoader would give it."""

import copy

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from torch import nn
from torch.nn.utils.rnn import pack_padded_sequence, pad_sequence
from torch.utils.data import IterableDataset, TensorDataset

import neurofed
from neuro_engine.layers import Masked, Readout, SpikingLinear
from neurofed.errors import ConfigError

COUNT = 12
GENERATOR = torch.Generator().manual_seed(0)
LABELS, LENGTHS = torch.arange(COUNT) % 3, 2 + torch.arange(COUNT) % 4
SEQUENCES = [3 * torch.rand(length, 8, generator=GENERATOR) for length in LENGTHS]
PADDED, FEATURES = pad_sequence(SEQUENCES, batch_first=True), torch.rand(COUNT, 6, generator=GENERATOR)
TOKENS = [torch.randint(1, 20, (length,), generator=GENERATOR) for length in LENGTHS]
ONE_STEP = {"rounds": 1, "batch_size": COUNT, "optimizer": "sgd", "lr": 0.5, "precision": "fp32", "progress": False}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(0)


class Text(nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding, self.out = nn.Embedding(20, 8, padding_idx=0), nn.Linear(8, 3)

    def forward(self, tokens, mask=None):
        return self.out(self.embedding(tokens if mask is None else tokens.masked_fill(~mask, 0)).sum(1))


class Recurrent(nn.Module):
    def __init__(self):
        super().__init__()
        self.gru, self.out = nn.GRU(8, 5), nn.Linear(5, 3)

    def forward(self, x, lengths):
        return self.out(self.gru(pack_padded_sequence(x, lengths, batch_first=True, enforce_sorted=False))[1][0])


class Fusion(nn.Module):
    """Takes (T, B, 8) and (B, 6)."""

    def __init__(self):
        super().__init__()
        self.a, self.b = nn.Linear(8, 3), nn.Linear(6, 3)

    def forward(self, sound, sensors):
        return self.a(sound).mean(0) + self.b(sensors)


class Table:
    """What a DataFrame of pandas has."""

    def __init__(self, values):
        self.iloc, self.shape = values, values.shape

    def __array__(self, dtype=None, copy=None):
        return self.iloc


def rows(*columns):
    return list(zip(*columns, strict=True))


def make_masked():
    hidden = SpikingLinear(8, 16)
    hidden.gain.data.fill_(1.5)  # else it would be calibrated
    return nn.Sequential(Masked({"hidden": hidden, "out": Readout(16, 3)}))


def pad_time_first(examples):
    return pad_sequence([x["frames"] for x in examples]), torch.stack([x["sensors"] for x in examples]), label(examples)


def label(examples):
    return torch.stack([x["kind"] for x in examples])


PADDED_TOKENS, TIME_FIRST = pad_sequence(TOKENS, batch_first=True), PADDED.transpose(0, 1)
RAW = [{"frames": x, "sensors": f, "kind": y, "path": object()} for x, f, y in rows(SEQUENCES, FEATURES, LABELS)]
FORMS = {
    "tokens": (Text, rows(TOKENS, LABELS), (PADDED_TOKENS,), {}),
    "tokens and a mask by name": (
        Text,
        [{"mask": x > 5, "tokens": x, "label": y, "speaker": 4, "text": "a"} for x, y in rows(TOKENS, LABELS)],
        (PADDED_TOKENS, PADDED_TOKENS > 5),
        {},
    ),
    "arrays": (lambda: nn.Linear(6, 3), (FEATURES.double().numpy(), LABELS.numpy()), (FEATURES,), {}),
    "tables": (lambda: nn.Linear(6, 3), (Table(FEATURES.numpy()), Table(LABELS.numpy())), (FEATURES,), {}),
    "pixels": (lambda: nn.Linear(6, 3), ((9 * FEATURES).byte(), LABELS), ((9 * FEATURES).floor(),), {}),
    "two inputs": (Fusion, (PADDED, FEATURES, LABELS), (TIME_FIRST, FEATURES), {}),
    "two inputs in a tuple": (Fusion, rows(rows(SEQUENCES, FEATURES), LABELS), (TIME_FIRST, FEATURES), {}),
    "lengths before the target": (Recurrent, TensorDataset(PADDED, LENGTHS, LABELS), (PADDED, LENGTHS), {}),
    "lengths after the target": (Recurrent, TensorDataset(PADDED, LABELS, LENGTHS), (PADDED, LENGTHS), {}),
    "lengths that the module names": (Recurrent, rows(SEQUENCES, LABELS), (PADDED, LENGTHS), {}),
    "masked layers": (make_masked, rows(SEQUENCES, LABELS), (pad_sequence(SEQUENCES, padding_value=np.nan),), {}),
    "collate with the time first": (Fusion, RAW, (TIME_FIRST, FEATURES), {"collate": pad_time_first}),
    "collate of one tensor": (
        lambda: nn.Linear(6, 3),
        RAW,
        (FEATURES,),
        {"collate": lambda examples: (torch.stack([x["sensors"] for x in examples]), label(examples))},
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_a_step_and_the_scores_are_those_of_torch(form) -> None:
    build, data, arguments, options = FORMS[form]
    net = build()
    expected = copy.deepcopy(net)
    F.cross_entropy(expected(*arguments), LABELS).backward()
    torch.optim.SGD(expected.parameters(), 0.5).step()
    run = neurofed.federate(net, [data], data, **ONE_STEP, **options)
    torch.testing.assert_close(run.load_into(net).state_dict(), expected.state_dict(), atol=1e-5, rtol=1e-4)
    assert run.metrics["loss"] == pytest.approx(F.cross_entropy(net(*arguments), LABELS).item(), rel=1e-4)


@pytest.mark.slow
def test_an_own_step_gets_what_collate_returns() -> None:
    def step(model, inputs, targets, optimizer):
        shapes.append([tuple(x.shape) for x in inputs])
        return F.cross_entropy(model(*inputs), targets)

    shapes = []
    neurofed.federate(Fusion(), [RAW], RAW, collate=pad_time_first, step=step, **ONE_STEP)
    assert shapes[-1] == [(5, COUNT, 8), (COUNT, 6)]


@pytest.mark.slow
def test_each_client_may_have_a_test_set() -> None:
    clients = [(FEATURES[:7], LABELS[:7]), (FEATURES[7:], LABELS[7:])]
    tests, net = [(FEATURES[:3], LABELS[:3]), (FEATURES[3:], LABELS[3:])], nn.Linear(6, 3)
    count = lambda _model, batches: {"size": sum(len(y) for _, y in batches)}  # noqa: E731
    run = neurofed.federate(net, dict(zip("ab", clients, strict=True)), {"b": tests[1], "a": tests[0]}, **ONE_STEP)
    run.load_into(net)
    for name, (x, y) in {"clients/0/": tests[0], "clients/1/": tests[1], "": (FEATURES, LABELS)}.items():
        assert run.metrics[f"{name}accuracy"] == pytest.approx((net(x).argmax(1) == y).float().mean().item())
        assert run.metrics[f"{name}loss"] == pytest.approx(F.cross_entropy(net(x), y).item())
    run = neurofed.federate(net, clients, tests, metrics=count, **ONE_STEP)
    assert [run.metrics[name] for name in ("clients/0/size", "clients/1/size", "size")] == [3, 9, 7.5]


@pytest.mark.slow
def test_a_list_of_sequences_with_a_target_for_each_step_is_one_dataset() -> None:
    examples = rows(PADDED, PADDED[..., 0])
    loss = lambda y, t: F.mse_loss(y[..., 0], t)  # noqa: E731
    run = neurofed.federate(
        nn.Linear(8, 1), examples, examples[:5], workers=2, loss=loss, layout="batch-first", **ONE_STEP
    )
    assert [worker["examples"] for worker in run.rounds[0]["workers"]] == [6, 6]


@pytest.mark.slow
def test_no_example_is_lost_to_a_fixed_batch_size_or_to_a_batch_norm() -> None:
    class Fixed(nn.Linear):
        def forward(self, x):
            return super().forward(x).view(5, 3)

    data, options = (FEATURES[:11], LABELS[:11]), {**ONE_STEP, "batch_size": 5}
    for net, sizes in [(Fixed(6, 3), [5, 5, 5]), (nn.Sequential(nn.BatchNorm1d(6), nn.Linear(6, 3)), [5, 6])]:
        run = neurofed.federate(net, [data, (FEATURES[:2], LABELS[:2])], data, **options)
        batches = list(run.task().train_batches(0, 2, 1, 0))
        assert [batch.size for batch in batches] == sizes
        assert len(torch.cat([batch.inputs[0] for batch in batches]).unique(dim=0)) == 11
        assert [worker["examples"] for worker in run.rounds[0]["workers"]] == [11, 2]
        run.load_into(net).eval()
        scores = F.linear(data[0], net.weight, net.bias) if isinstance(net, Fixed) else net(data[0])
        assert run.metrics["loss"] == pytest.approx(F.cross_entropy(scores, data[1]).item())


class Stream(IterableDataset):
    def __iter__(self):
        return iter(RAW)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"replay": 4}, "replay: needs one input"),
        ({"micro_batch": 4}, "micro_batch: needs one input"),
        ({"clients": [Stream()]}, "with a length and an index"),
        ({"test": (PADDED, FEATURES, LABELS[:3])}, r"of the same length, got \[12, 12, 3\]"),
        ({"test": [TensorDataset(PADDED, FEATURES, LABELS)] * 2}, "one for each of 1 clients, got 2"),
        ({"collate": lambda examples: examples[:1]}, "collate: expected a pair"),
        ({"collate": lambda examples: (examples, [0])}, "collate: expected a tensor of targets"),
    ],
)
def test_mistakes_are_refused_before_the_run(tmp_path, options, text) -> None:
    data = PADDED, FEATURES, LABELS
    with pytest.raises(ConfigError, match=text):
        neurofed.federate(**{"model": Fusion(), "clients": [data], "test": data, **options})
    assert not list(tmp_path.iterdir())
