"""The networks of the NIR paper, and graphs with loops, several ports and Conv1d."""

import importlib
import inspect

import numpy as np
import pytest
import torch
from support.common import need
from support.places import data_folder
from torch import nn

from neuro_engine import layers
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.nir_io import from_nir, to_nir

nir = need("nir", "interop")
graphs = importlib.import_module("support.interoperability.nir_graphs")


@pytest.mark.slow
def test_the_papers_networks_have_the_spikes_of_the_equations() -> None:
    assert [(row["difference"], row["nonzero_outputs"] > 0) for row in graphs.paper_rows()] == [(0.0, True)] * 3


@pytest.mark.slow
@torch.no_grad()
def test_the_recurrent_network_has_the_spikes_of_snntorch() -> None:
    snn, graph = need("snntorch", "interop"), graphs.nir_paper.recurrent()
    hidden = snn.RSynaptic(0.75, 0.85, linear_features=40, init_hidden=True)
    theirs = nn.Sequential(nn.Linear(12, 40), hidden, nn.Linear(40, 7), snn.Synaptic(0.45, 0.7, init_hidden=True))
    nodes = graph.nodes["linear"], graph.nodes["nirgraph"].nodes["w_rec"], graph.nodes["linear_1"]
    for part, node in zip((theirs[0], hidden.recurrent, theirs[2]), nodes, strict=True):
        part.weight.copy_(torch.tensor(node.weight))
        part.bias.zero_()
    x = (torch.rand(64, 3, 12, generator=torch.Generator().manual_seed(0)) < 0.2).float()
    expected = torch.stack([theirs(frame) for frame in x])
    assert expected.any()
    assert torch.equal(from_nir(graph, reset="subtract")(x).float(), expected)


def wired(edges: str) -> object:
    """A graph of nodes whose first letter is their type."""
    rng, ones = np.random.default_rng(0), np.ones(4)
    kinds = {
        "i": lambda: nir.Input(np.array([4])),
        "o": lambda: nir.Output(np.array([4])),
        "w": lambda: nir.Linear(rng.normal(0.3, 0.5, (4, 4))),
        "n": lambda: nir.LIF(3 * ones, 3 * ones, 0 * ones, 0.7 * ones),
    }
    pairs = [tuple(edge.split(">")) for edge in edges.split()]
    return nir.NIRGraph({name: kinds[name[0]]() for pair in pairs for name in pair}, pairs)


@pytest.mark.parametrize(
    "edges",
    [
        "i>w1 w1>n1 n1>w2 w2>n2 n2>w3 w3>n1 n2>o",
        "i>n n>w1 w1>n n>w2 w2>o",
        "i2>w2 i1>w1 w1>n w2>n n>o",
        "i>w1 w1>n n>o2 n>w2 w2>o1",
        "i>n n>w w>o n>o",
        "w>n",
    ],
)
def test_loops_and_ports(edges: str) -> None:
    row = graphs.compare_graph(wired(edges), 1.0)
    assert row["nonzero_outputs"]
    assert row["difference"] < 1e-6


def test_a_node_that_does_not_fit_is_named() -> None:
    graph = wired("i>w1 w1>n n>w2 w2>o")
    graph.nodes["w2"] = nir.Linear(np.ones((4, 5)))
    with pytest.raises(ValueError, match=r"^w2: its shape does not fit the nodes before it"):
        from_nir(graph, 1.0)


@pytest.mark.parametrize(
    ("make", "shape"),
    [
        (lambda: layers.SpikingConv1d(2, 4, 3, 2, 1), (2, 9)),
        (lambda: layers.SpikingConv1d(2, 4, 5, padding="same", dilation=2), (2, 9)),
        (lambda: layers.SpikingConv2d(2, 4, (3, 5), padding=(0, 2)), (2, 6, 7)),
    ],
)
def test_convolutions_of_any_shape_come_back_from_a_file(make, shape, tmp_path) -> None:
    torch.manual_seed(0)
    network, x = SpikingNetwork({"conv": make()}), torch.randn(4, 2, *shape)
    nir.write(tmp_path / "a.nir", to_nir(network, shape))
    assert network(x).any()
    # The check of nir 1.0.8 takes each kernel for a square
    options = {"type_check": False} if "type_check" in inspect.signature(nir.read).parameters else {}
    assert torch.equal(from_nir(nir.read(tmp_path / "a.nir", **options))(x), network(x))


def test_neurons_that_nir_lacks_are_not_written() -> None:
    several = layers.Neurons(LIF(reset="soft", max_spikes=2))
    for layer in (several, layers.AlphaNeurons(0.9, 0.5), layers.Membranes(), layers.SpikingGRU(3, 3)):
        with pytest.raises(ValueError, match=r"^a: NIR has no"):
            to_nir(SpikingNetwork({"a": layer}), (3,))


def test_uneven_padding_is_not_written() -> None:
    with pytest.raises(ValueError, match="use a kernel of odd size"):
        to_nir(SpikingNetwork({"a": layers.SpikingConv1d(2, 2, 4, padding="same")}), (2, 9))


@pytest.mark.slow
def test_the_papers_files_give_their_recorded_spikes_by_default() -> None:
    folder = data_folder() / "nir_paper"
    if not folder.is_dir():
        pytest.skip("needs nir_paper in NEUROFED_DATA")
    rows = list(importlib.import_module("support.interoperability.nir_files").compare_recordings(folder))
    assert [(row["different_spikes"], row["spikes"] > 0) for row in rows] == [(0, True)] * 3
    spikes = torch.rand(30, 1, 2, 34, 34, generator=torch.Generator().manual_seed(0)) < 0.1
    assert from_nir(nir.read(folder / "cnn_sinabs.nir"))(spikes.float()).any()
