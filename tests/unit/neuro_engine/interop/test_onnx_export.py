"""`torch.onnx.export` of the layers gives their answers, also for another input and another batch, or fails."""

import io

import onnxruntime
import pytest
import torch

from neuro_engine import layers
from neuro_engine.engines.function import run_layer
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF, alif, parametric_lif_node

pytestmark = pytest.mark.filterwarnings("ignore")  # the tracer warns of each check of a shape

MAPS, VECTOR = (4, 6, 6), (6,)
LOW = LIF(0.8, threshold=0.3)


def linear(neuron: LIF = LOW, norm: str = "weight") -> layers.SpikingLinear:
    return layers.SpikingLinear(6, 6, neuron=neuron, norm=norm)


CASES = {
    "batch norm": lambda: (MAPS, layers.SpikingConv2d(4, 4, 3, 2, 1, groups=2, norm="batch", neuron=LOW)),
    "pools": lambda: (MAPS, layers.SpikingConv2d(4, 4, 1), layers.MaxPool2d(2), layers.AvgPool2d(3, 1, 1)),
    "sum pool": lambda: (MAPS, layers.SumPool2d(2)),
    "rate pool": lambda: (MAPS, layers.SpikingConv2d(4, 4, 1), layers.RateMaxPool2d(2)),
    "transposed": lambda: (MAPS, layers.SpikingConvTranspose2d(4, 2, 3, 2, 1, 1), layers.Flatten()),
    "conv1d": lambda: ((4, 9), layers.SpikingConv1d(4, 2, 4, padding="same")),
    "transformer": lambda: (MAPS, layers.SpikingTransformerBlock(4, 2, neuron=LOW), layers.GlobalAvgPool2d()),
    "spike-driven": lambda: (MAPS, layers.SpikingSelfAttention(4, 2, kind="spike-driven", neuron=LOW)),
    "readout": lambda: (VECTOR, linear(), layers.Readout(6, 3)),
    "adaptation": lambda: (VECTOR, linear(alif(threshold=0.3))),
    "learned leak": lambda: (VECTOR, linear(parametric_lif_node(v_threshold=0.2), "none")),
    "several spikes": lambda: (VECTOR, linear(LIF(1.0, threshold=0.1, reset="soft", synapse_leak=0.5, max_spikes=7))),
    "recurrent": lambda: (VECTOR, layers.SpikingRecurrent(6, 6, neuron=LOW), layers.OverTime("sum")),
    "gated": lambda: (VECTOR, layers.SpikingLSTM(6, 6), layers.SpikingGRU(6, 6)),
    "halves": lambda: (VECTOR, layers.Current(linear()), layers.Membranes(LOW), layers.AlphaNeurons(0.9, 0.5, 0.1)),
    "parallel": lambda: (VECTOR, layers.ParallelNeurons(4)),
    "sliding": lambda: (VECTOR, layers.ParallelNeurons(3, sliding=True)),
    "filters": lambda: (VECTOR, linear(), layers.Delay(torch.arange(6) % 3), layers.SynapseFilter(2), layers.Vote(2)),
    "loop": lambda: (VECTOR, layers.Loop({"a": linear(), "b": linear()}, {"a": ["", "b"], "b": ["a"]})),
}


def export(network: torch.nn.Module, example: torch.Tensor) -> onnxruntime.InferenceSession:
    file = io.BytesIO()
    torch.onnx.export(network, (example,), file, input_names=["x"], dynamic_axes={"x": {1: "B"}}, dynamo=False)
    return onnxruntime.InferenceSession(file.getvalue())


@pytest.mark.slow
@pytest.mark.parametrize(("case", "precision"), [*((case, "fp32") for case in CASES), ("readout", "fp16")])
def test_the_graph_has_the_answers_of_the_layers(case: str, precision: str) -> None:
    torch.manual_seed(0)
    shape, *parts = CASES[case]()
    network = SpikingNetwork({f"part{n}": part for n, part in enumerate(parts)}).eval()
    network.set_precision(precision)
    session = export(network, torch.randn(2, *shape).expand(4, 2, *shape))  # the same at each step, unlike the next
    x = 2 * torch.randn(4, 3, *shape)
    expected = network(x).detach()
    assert expected.unique().numel() > 1
    torch.testing.assert_close(torch.tensor(session.run(None, {"x": x.numpy()})[0]), expected, atol=1e-5, rtol=0)


@pytest.mark.slow
def test_the_graph_refuses_another_number_of_steps() -> None:
    session = export(SpikingNetwork({"a": linear()}), torch.randn(4, 2, 6))
    with pytest.raises(Exception, match="invalid dimensions"):
        session.run(None, {"x": torch.randn(5, 2, 6).numpy()})


@pytest.mark.slow
def test_a_network_that_torch_has_traced_learns_as_before() -> None:
    torch.manual_seed(0)
    network, x = SpikingNetwork({"a": linear(), "out": layers.Readout(6, 3)}), torch.randn(4, 3, 6)
    traced = torch.jit.trace(network, torch.randn(4, 3, 6))
    ours, theirs = (torch.autograd.grad(f(x).square().sum(), network.layers["a"].weight) for f in (network, traced))
    torch.testing.assert_close(theirs, ours)


def test_a_layer_that_calls_the_kernels_itself_is_refused() -> None:
    class Direct(layers.SpikingLinear):
        def forward(self, x):
            return run_layer(x, self.weight, self.bias, self.spec)

    with pytest.raises(RuntimeError, match="cannot be traced for an export"):
        export(Direct(6, 6), torch.randn(4, 2, 6))
