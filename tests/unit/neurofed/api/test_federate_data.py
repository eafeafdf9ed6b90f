"""`federate` takes data as researchers have them, and the module gets what a DataLoader would give it."""

import copy

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from support.near_copies import nudge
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


def list_forms(sequences, features, tokens):
    """For each form: the module, the data, the arguments of its forward method, and options."""
    padded = pad_sequence(sequences, batch_first=True)
    padded_tokens, time_first = pad_sequence(tokens, batch_first=True), padded.transpose(0, 1)
    raw = [{"frames": x, "sensors": f, "kind": y, "path": object()} for x, f, y in rows(sequences, features, LABELS)]
    return {
        "tokens": (Text, rows(tokens, LABELS), (padded_tokens,), {}),
        "tokens and a mask by name": (
            Text,
            [{"mask": x > 5, "tokens": x, "label": y, "speaker": 4, "text": "a"} for x, y in rows(tokens, LABELS)],
            (padded_tokens, padded_tokens > 5),
            {},
        ),
        "arrays": (lambda: nn.Linear(6, 3), (features.double().numpy(), LABELS.numpy()), (features,), {}),
        "tables": (lambda: nn.Linear(6, 3), (Table(features.numpy()), Table(LABELS.numpy())), (features,), {}),
        "pixels": (lambda: nn.Linear(6, 3), ((9 * features).byte(), LABELS), ((9 * features).floor(),), {}),
        "two inputs": (Fusion, (padded, features, LABELS), (time_first, features), {}),
        "two inputs in a tuple": (Fusion, rows(rows(sequences, features), LABELS), (time_first, features), {}),
        "lengths before the target": (Recurrent, TensorDataset(padded, LENGTHS, LABELS), (padded, LENGTHS), {}),
        "lengths after the target": (Recurrent, TensorDataset(padded, LABELS, LENGTHS), (padded, LENGTHS), {}),
        "lengths that the module names": (Recurrent, rows(sequences, LABELS), (padded, LENGTHS), {}),
        "masked layers": (make_masked, rows(sequences, LABELS), (pad_sequence(sequences, padding_value=np.nan),), {}),
        "collate with the time first": (Fusion, raw, (time_first, features), {"collate": pad_time_first}),
        "collate of one tensor": (
            lambda: nn.Linear(6, 3),
            raw,
            (features,),
            {"collate": lambda examples: (torch.stack([x["sensors"] for x in examples]), label(examples))},
        ),
    }


FORMS = list_forms(SEQUENCES, FEATURES, TOKENS)
TEST_FORMS = list_forms([x / 2 for x in SEQUENCES], FEATURES / 2, [20 - x for x in TOKENS])
RAW, TEST_RAW = (forms["collate of one tensor"][1] for forms in (FORMS, TEST_FORMS))


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_a_step_and_the_scores_are_those_of_torch(form) -> None:
    build, data, arguments, options = FORMS[form]
    net = build()
    expected = copy.deepcopy(net)
    F.cross_entropy(expected(*arguments), LABELS).backward()
    torch.optim.SGD(expected.parameters(), 0.5).step()
    _, test, arguments, _ = TEST_FORMS[form]
    run = neurofed.federate(net, [data], test, **ONE_STEP, **options)
    torch.testing.assert_close(run.load_into(net).state_dict(), expected.state_dict(), atol=1e-5, rtol=1e-4)
    assert run.metrics["loss"] == pytest.approx(F.cross_entropy(net(*arguments), LABELS).item(), rel=1e-4)


@pytest.mark.slow
def test_an_own_step_gets_what_collate_returns() -> None:
    def step(model, inputs, targets, optimizer):
        shapes.append([tuple(x.shape) for x in inputs])
        return F.cross_entropy(model(*inputs), targets)

    shapes = []
    neurofed.federate(Fusion(), [RAW], TEST_RAW, collate=pad_time_first, step=step, **ONE_STEP)
    assert shapes[-1] == [(5, COUNT, 8), (COUNT, 6)]


@pytest.mark.slow
def test_each_client_may_have_a_test_set() -> None:
    clients = [(1 - FEATURES[:7], LABELS[:7]), (1 - FEATURES[7:], LABELS[7:])]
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
        nn.Linear(8, 1),
        examples,
        rows(PADDED / 2, PADDED[..., 0])[:5],
        workers=2,
        loss=loss,
        layout="batch-first",
        **ONE_STEP,
    )
    assert [worker["examples"] for worker in run.rounds[0]["workers"]] == [6, 6]


@pytest.mark.slow
def test_no_example_is_lost_to_a_fixed_batch_size_or_to_a_batch_norm() -> None:
    class Fixed(nn.Linear):
        def forward(self, x):
            return super().forward(x).view(5, 3)

    data, options = (FEATURES[:11], LABELS[:11]), {**ONE_STEP, "batch_size": 5}
    for net, sizes in [(Fixed(6, 3), [5, 5, 5]), (nn.Sequential(nn.BatchNorm1d(6), nn.Linear(6, 3)), [5, 6])]:
        run = neurofed.federate(net, [data, (FEATURES[:2], LABELS[:2])], nudge(data), **options)
        batches = list(run.task().train_batches(0, 2, 1, 0))
        assert [batch.size for batch in batches] == sizes
        assert len(torch.cat([batch.inputs for batch in batches]).unique(dim=0)) == 11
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
        neurofed.federate(**{"model": Fusion(), "clients": [data], "test": nudge(data), **options})
    assert not list(tmp_path.iterdir())
