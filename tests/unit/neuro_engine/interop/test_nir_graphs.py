"""Graphs of other libraries: the outputs of NIR's equations, computed node by node and step by step."""

from collections.abc import Callable

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from support.common import need
from torch import Tensor

from neuro_engine.cost.networks import read_nir, shape_from_nir
from neuro_engine.nir_io import from_nir

nir = need("nir", "interop")

DT, STEPS, BATCH = 1e-3, 12, 3


def array(*values: float) -> np.ndarray:
    return np.array(values, np.float64)


def weights(*shape: int, seed: int = 0) -> np.ndarray:
    return np.random.default_rng([seed, *shape]).normal(0.15, 0.6, shape)


def affine(inputs: int, outputs: int) -> object:
    return nir.Affine(weights(outputs, inputs), weights(outputs, seed=1) * 0.3)


def lif(size: int, **changes: np.ndarray) -> object:
    """Neurons that differ."""
    spread = np.linspace(1.0, 2.0, size)
    given = {"tau": 4e-3 * spread, "r": 3.0 * spread[::-1], "v_leak": 0 * spread, "v_threshold": 0.5 + 0.1 * spread}
    return nir.LIF(**(given | changes))


class Simulation:
    """Runs the nodes of a graph one after the other. Connections back to neurons take one step."""

    def __init__(self, graph: object, reset: str) -> None:
        self.nodes, self.edges, self.reset = graph.nodes, graph.edges, reset
        self.states: dict[tuple[str, str], Tensor] = {}
        self.last: dict[str, Tensor] = {}

    def run(self, x: Tensor) -> Tensor:
        return torch.stack([self.step(frame, step) for step, frame in enumerate(x)])

    def step(self, frame: Tensor, step: int) -> Tensor:
        now: dict[str, Tensor] = {}
        for name, node in self.nodes.items():  # the graphs below have their nodes in the order in which they run
            fed = [now.get(source, self.last.get(source)) for source, target in self.edges if target == name]
            total = frame if type(node).__name__ == "Input" else sum(x for x in fed if x is not None)
            now[name] = self.output(name, node, total, step)
        self.last = now
        return now["output"]

    def output(self, name: str, node: object, x: Tensor, step: int) -> Tensor:
        kind, c = (
            type(node).__name__,
            {key: value for key, value in vars(node).items() if isinstance(value, np.ndarray)},
        )
        c = {key: torch.tensor(value) for key, value in c.items()}
        if kind in ("Linear", "Affine"):
            return F.linear(x, c["weight"], c.get("bias"))
        if kind == "Conv2d":
            return F.conv2d(x, c["weight"], c["bias"], node.stride, node.padding)
        if kind == "SumPool2d":
            return F.avg_pool2d(x, 2) * 4
        if kind in ("Scale", "Threshold"):
            return x * c["scale"] if kind == "Scale" else (x >= c["threshold"]).double()
        if kind == "Flatten":
            return x.flatten(1)
        if kind == "Delay":
            past = self.states.setdefault((name, "past"), [])
            past.append(x)
            lags = torch.round(c["delay"] / DT).long()
            columns = [past[step - lag][:, n] if lag <= step else 0 * x[:, n] for n, lag in enumerate(lags.tolist())]
            return torch.stack(columns, 1)
        return x if kind in ("Input", "Output") else self.neurons(name, kind, c, x)

    def neurons(self, name: str, kind: str, c: dict[str, Tensor], x: Tensor) -> Tensor:
        v = self.states.get((name, "v"), 0 * x)
        if kind == "CubaLIF":
            i = self.states.get((name, "i"), 0 * x)
            x = self.states[name, "i"] = i + DT / c["tau_syn"] * (c["w_in"] * x - i)
        v = v + (DT * c["r"] * x if "tau" not in c and "tau_mem" not in c else self.leaky(c, v, x))
        if "v_threshold" not in c:
            self.states[name, "v"] = v
            return v
        fired = (v >= c["v_threshold"]).double()
        self.states[name, "v"] = v * (1 - fired) if self.reset == "hard" else v - fired * c["v_threshold"]
        return fired

    @staticmethod
    def leaky(c: dict[str, Tensor], v: Tensor, x: Tensor) -> Tensor:
        return DT / c.get("tau", c.get("tau_mem")) * (c["v_leak"] - v + c["r"] * x)


def chain(*nodes: object) -> object:
    return nir.NIRGraph.from_list(*nodes)


def connected(nodes: dict[str, object], *edges: tuple[str, str], size: int = 3, out: int = 2) -> object:
    ends = {"input": nir.Input(np.array([size])), **nodes, "output": nir.Output(np.array([out]))}
    return nir.NIRGraph(ends, list(edges))


def recurrent() -> object:
    """The kind of the Braille network of the NIR paper."""
    size = np.ones(9)
    cuba = {"tau_syn": 5e-3 * size, "tau_mem": 3e-3 * size, "r": 4 * size, "v_leak": 0 * size, "v_threshold": size}
    last = {key: value[:2] for key, value in cuba.items()}
    return connected(
        {
            "fc1": affine(3, 9), "lif1": nir.CubaLIF(**cuba, w_in=3 * size), "back": affine(9, 9),
            "fc2": affine(9, 2), "lif2": nir.CubaLIF(**last, w_in=6 * size[:2]),
        },
        ("input", "fc1"), ("fc1", "lif1"), ("lif1", "back"), ("back", "lif1"), ("lif1", "fc2"), ("fc2", "lif2"),
        ("lif2", "output"),
    )  # fmt: skip


def convolutional() -> object:
    """The kind of the N-MNIST network of the NIR paper."""

    def fire(*shape: int) -> object:
        return nir.IF(np.full(shape, 1 / DT), np.ones(shape))

    sizes = np.array([2, 2])
    return chain(
        nir.Conv2d((8, 8), weights(4, 2, 3, 3), 1, 1, 1, 1, weights(4)), fire(4, 8, 8),
        nir.SumPool2d(sizes, sizes, 0 * sizes), nir.Conv2d((4, 4), weights(3, 4, 3, 3), 1, 1, 1, 1, weights(3)),
        fire(3, 4, 4), nir.Flatten({"input": np.array([3, 4, 4])}, 0, -1), affine(48, 2), fire(2),
    )  # fmt: skip


def residual() -> object:
    """A current that goes to neurons and past them."""
    return connected(
        {"a": affine(3, 4), "b": lif(4), "c": affine(4, 4), "d": lif(4), "e": affine(4, 2), "f": lif(2)},
        ("input", "a"), ("a", "b"), ("b", "c"), ("c", "d"), ("d", "e"), ("a", "e"), ("e", "f"), ("f", "output"),
    )  # fmt: skip


def merging() -> object:
    """Two branches that meet in neurons."""
    return connected(
        {"a": affine(3, 2), "b": affine(3, 4), "c": lif(4), "d": affine(4, 2), "e": lif(2)},
        ("input", "a"), ("input", "b"), ("b", "c"), ("c", "d"), ("d", "e"), ("a", "e"), ("e", "output"),
    )  # fmt: skip


GRAPHS: dict[str, Callable[[], object]] = {
    "neurons that differ": lambda: chain(affine(3, 4), lif(4), affine(4, 2), lif(2)),
    "resting potentials": lambda: chain(affine(3, 4), lif(4, v_leak=array(0.1, 0.3, -0.2, 0.6))),
    "delays": lambda: chain(affine(3, 4), lif(4), nir.Delay(array(0, 2, 5, 30) * DT), affine(4, 2), lif(2)),
    "linear chain": lambda: chain(affine(3, 5), nir.Linear(weights(4, 5)), affine(4, 2), lif(2)),
    "neurons in a row": lambda: chain(affine(3, 4), lif(4), lif(4)),
    "scale": lambda: chain(affine(3, 4), nir.Scale(array(1, 2, 0.5, 3)), lif(4)),
    "one threshold": lambda: chain(affine(3, 4), nir.Threshold(np.full(4, 0.5))),
    "thresholds": lambda: chain(affine(3, 4), nir.Threshold(array(0.5, 1, 0.2, 2)), affine(4, 2), lif(2)),
    "integrators": lambda: chain(affine(3, 4), nir.LI(array(2, 3, 4, 5) * DT, np.ones(4), np.ones(4))),
    "integrators inside": lambda: chain(affine(3, 4), nir.I(np.full(4, 400.0)), affine(4, 5), lif(5)),
    "residual": residual,
    "merging branches": merging,
    "recurrent": recurrent,
    "convolutional": convolutional,
}


@pytest.mark.slow
@pytest.mark.parametrize("reset", ["soft", "hard"])
@pytest.mark.parametrize("name", GRAPHS)
def test_outputs_are_those_of_the_equations(name: str, reset: str) -> None:
    graph = GRAPHS[name]()
    shape = (2, 8, 8) if name == "convolutional" else (3,)
    x = torch.rand(STEPS, BATCH, *shape, generator=torch.Generator().manual_seed(1), dtype=torch.float64) * 2
    expected = Simulation(graph, reset).run(x)
    assert expected.count_nonzero()
    assert not expected.bool().all() or name == "integrators"
    got = from_nir(graph, DT, reset=reset).double()(x)
    torch.testing.assert_close(got, expected, rtol=0, atol=1e-6)


def test_nested_graphs_are_read_as_if_they_were_not() -> None:
    plain = recurrent()
    inner = nir.NIRGraph(
        {
            "input": nir.Input(np.array([9])),
            **{n: plain.nodes[n] for n in ("lif1", "back")},
            "output": nir.Output(np.array([9])),
        },
        [("input", "lif1"), ("lif1", "back"), ("back", "lif1"), ("lif1", "output")],
    )
    nodes = {name: node for name, node in plain.nodes.items() if name not in ("lif1", "back")}
    edges = [("input", "fc1"), ("fc1", "inner"), ("inner", "fc2"), ("fc2", "lif2"), ("lif2", "output")]
    x = torch.rand(STEPS, BATCH, 3, dtype=torch.float64)
    expected = from_nir(plain, DT).double()(x)
    assert torch.equal(from_nir(nir.NIRGraph({**nodes, "inner": inner}, edges), DT).double()(x), expected)
    ports = [("inner.output", "fc2.input") if edge == ("inner", "fc2") else edge for edge in edges]
    graph = nir.NIRGraph({**nodes, "inner": inner}, edges)
    graph.edges = ports  # as later versions of nir write them
    assert torch.equal(from_nir(graph, DT).double()(x), expected)


def test_profiles_read_sum_pools_and_nested_graphs(tmp_path) -> None:
    graph = convolutional()
    shape = shape_from_nir(graph, STEPS)
    assert [layer.in_size for layer in shape.layers.values()] == [(8, 8), (4, 4), (1, 1)]
    nodes = {"input": graph.nodes["input"], "all": graph, "output": graph.nodes["output"]}
    outer = nir.NIRGraph(nodes, [("input", "all"), ("all", "output")])
    assert shape_from_nir(outer, STEPS).layers["all_conv2d"] == shape.layers["conv2d"]
    nir.write(tmp_path / "nested.nir", outer)
    assert shape_from_nir(read_nir(tmp_path / "nested.nir"), STEPS) == shape_from_nir(outer, STEPS)


def build_loop_without_ends():
    graph = chain(affine(3, 3))
    graph.nodes, graph.edges = {"a": affine(3, 3)}, [("a", "a")]  # the constructor of nir 1.0.8 refuses them
    return graph


def test_differing_leaks_do_not_learn() -> None:
    layer = from_nir(GRAPHS["neurons that differ"](), DT).layers["affine"]
    assert layer.leak.tolist() == pytest.approx((1 - 1 / (4 * np.linspace(1, 2, 4))).tolist())
    assert not layer.leak_logit.requires_grad
    assert layer.weight.requires_grad


@pytest.mark.parametrize(
    ("graph", "message"),
    [
        (
            lambda: chain(affine(3, 4), nir.CubaLIF(array(1, 2, 1, 1), np.ones(4), *[np.ones(4)] * 3)),
            "^cubalif: tau_syn varies .* only one tau_syn for all neurons",
        ),
        (build_loop_without_ends, "^a: the graph lacks an Input or an Output"),
    ],
)
def test_graphs_without_an_equal_are_refused_by_node(graph, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        from_nir(graph(), DT)
