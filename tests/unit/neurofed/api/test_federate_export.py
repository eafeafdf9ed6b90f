"""A run of `federate` exports to ONNX and NIR, or names the layer that cannot."""

import pytest
import torch
from click.testing import CliRunner
from support.common import need
from support.near_copies import nudge
from support.user_networks import NETWORKS
from torch import nn
from torch.utils.data import TensorDataset

import neurofed
from neuro_engine.layers import Readout, SpikingLinear, engine_layers
from neuro_engine.nir_io import from_nir
from neurofed.cli import cli
from neurofed.errors import ConfigError
from workloads import registry
from workloads.prediction import model_file
from workloads.prediction.export import prepare_export

pytestmark = pytest.mark.slow
STEPS = 4
INPUTS = 4 * torch.rand(24, 8, generator=torch.Generator().manual_seed(0))
DATA = TensorDataset(INPUTS, INPUTS[:, :3].argmax(1))


class HandWritten(nn.Module):
    def __init__(self, between):
        super().__init__()
        self.fc, self.body, self.out = nn.Linear(8, 16), nn.ModuleDict({"between": between}), nn.Linear(16, 3)

    def forward(self, x):
        membrane = total = 0
        for _ in range(STEPS):
            membrane = 0.8 * membrane + self.body.between(self.fc(x))
            total = total + self.out((membrane > 1).float() + (membrane.sigmoid() - membrane.sigmoid().detach()))
        return total


class Digamma(nn.Module):
    """ONNX has no such operator."""

    def forward(self, x):
        return torch.digamma(x.abs() + 1)


def make_ours():
    return nn.Sequential(SpikingLinear(8, 16), Readout(16, 3))


def make_snntorch():
    snn = need("snntorch", "interop")
    neurons = [snn.Leaky(0.9, threshold=0.3, init_hidden=True) for _ in range(2)]
    return nn.Sequential(nn.Linear(8, 16), neurons[0], nn.Linear(16, 3), neurons[1])


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    torch.manual_seed(0)


def train(module, **options):
    return neurofed.federate(module, [DATA], nudge(DATA), rounds=1, run_id="own", progress=False, **options)


@torch.no_grad()
def compute_scores(run):
    scores = run.model()(run.task().collate(run.task().data.test.read(range(len(DATA)))).inputs)
    assert scores.std(0).max() > 0
    return scores


def assert_onnx_has_the_scores(run):
    session = need("onnxruntime", "onnx").InferenceSession(str(run.export("own.onnx")))
    (probabilities,) = session.run(None, {"inputs": INPUTS.numpy()})
    torch.testing.assert_close(torch.tensor(probabilities), compute_scores(run).softmax(1), atol=1e-4, rtol=1e-4)


@pytest.mark.parametrize("make", [make_ours, make_snntorch])
def test_both_files_have_the_outputs_of_the_run_in_a_later_process(make) -> None:
    nir = need("nir", "interop")
    expected = compute_scores(train(make(), steps=STEPS))
    run = neurofed.open_run("own", workload=neurofed.define_workload(make(), [DATA], nudge(DATA)))
    assert_onnx_has_the_scores(run)
    with torch.no_grad():
        outputs = from_nir(nir.read(run.export("own.nir"))).eval()(INPUTS.expand(STEPS, -1, -1)).float()
    torch.testing.assert_close(outputs.sum(0) if outputs.dim() == 3 else outputs, expected, atol=1e-4, rtol=1e-4)


def test_an_own_forward_method_exports_to_onnx_and_commands_say_what_to_type(tmp_path) -> None:
    need("nir", "interop")
    run = train(HandWritten(nn.LayerNorm(16)))
    assert_onnx_has_the_scores(run)
    with pytest.raises(ConfigError, match=r"NIR has no nodes for HandWritten\.forward"):
        run.export("own.nir")
    with pytest.raises(ConfigError, match="needs an installed workload"):
        run.export("own.safetensors")
    with pytest.raises(ConfigError, match="name='module'"):
        neurofed.open_run("own", workload=make_ours())
    for command in ("export own --model a.onnx", "predict . --run own", "evaluate . --run own"):
        assert "run = neurofed.open_run('runs/own', workload=workload)" in fail(command)
    assert "neurofed.profile(module, batch)" in fail("profile workload:module")
    assert CliRunner().invoke(cli, ["models", "own"]).stdout.startswith("round 1")
    assert sorted(path.name for path in tmp_path.iterdir()) == ["own-onnx", "own.onnx", "runs"]


@pytest.mark.parametrize("has_spikes", [False, True])
@pytest.mark.parametrize("make", [make_ours, make_snntorch])
def test_the_first_layer_takes_what_the_sites_have_although_only_a_shape_is_given(make, has_spikes, tmp_path) -> None:
    nir = need("nir", "interop")
    (tmp_path / "sites/worker-0").mkdir(parents=True)
    (tmp_path / "sites/worker-0/data").write_text("any")
    data = (INPUTS > 2).float() if has_spikes else INPUTS, DATA.tensors[1]
    workload = neurofed.define_workload(make(), load=lambda _: data, input_shape=(8,), classes=3, steps=STEPS, rounds=1)
    run = neurofed.run(workload, workers=1, data={"site": tmp_path / "sites"}, progress=False)
    with registry.provide(workload):
        model_file.write(run._load_model(None), tmp_path / "model.safetensors")
        of_file = prepare_export(model_file.read(tmp_path / "model.safetensors"), "NIR").network
    for network in (from_nir(nir.read(run.export("own.nir"))), run.model(), run.network(), of_file):
        assert [layer.analog_input for _, layer in engine_layers(network)] == [not has_spikes, False]


@pytest.mark.parametrize("name", ["recurrent", "learned_beta", "step_norm"])
def test_the_exports_of_an_exactly_converted_module_have_its_scores(name) -> None:
    nir, _ = need("nir", "interop"), need("snntorch", "interop")
    module, (inputs, targets) = NETWORKS[name].build(), NETWORKS[name].draw(8, max_steps=3)
    for weight in (parameter for parameter in module.parameters() if parameter.dim() > 1):
        weight.detach().mul_(4)  # so that it fires within these steps
    data = [TensorDataset(inputs[:4], targets[:4])], TensorDataset(inputs[4:], targets[4:])
    run = neurofed.federate(module, *data, rounds=1, progress=False)
    with torch.no_grad():
        expected = run.load_into(module).eval()(inputs)
        from_graph = from_nir(nir.read(run.export("own.nir"))).eval()(inputs.transpose(0, 1))
        torch.testing.assert_close((run.model()(inputs), from_graph), (expected, expected), atol=1e-4, rtol=1e-4)
    assert expected.std(0).max() > 0
    session = need("onnxruntime", "onnx").InferenceSession(str(run.export("own.onnx")))
    (probabilities,) = session.run(None, {"inputs": inputs.numpy()})
    torch.testing.assert_close(torch.tensor(probabilities), expected.softmax(1), atol=1e-4, rtol=1e-4)


def fail(command):
    return str(CliRunner().invoke(cli, command.split()).exception)


def test_the_layer_that_onnx_lacks_is_named(capfd) -> None:
    need("onnxruntime", "onnx")
    with pytest.raises(ConfigError, match=r"the layer body\.between, Digamma: .*aten::digamma"):
        train(HandWritten(Digamma())).export("own.onnx")
    assert "graph(" not in "".join(capfd.readouterr())


def test_nir_does_not_lose_a_hook() -> None:
    need("nir", "interop")
    module = make_ours()
    module[1].register_forward_hook(lambda _layer, _inputs, output: -output)
    with pytest.raises(ConfigError, match="computes more than its layers"):
        train(module, steps=STEPS).export("own.nir")


@pytest.mark.parametrize("step_mode", ["s", "m"])
@pytest.mark.parametrize("kind", ["LIFNode", "IFNode", "ParametricLIFNode"])
def test_an_unconverted_network_of_spikingjelly_exports_to_onnx(kind, step_mode) -> None:
    need("nir", "interop")
    neurons = getattr(need("spikingjelly.activation_based.neuron", "interop"), kind)(step_mode=step_mode)
    run = train(nn.Sequential(nn.Linear(8, 16), nn.LayerNorm(16), neurons, nn.Linear(16, 3)), steps=STEPS)
    assert_onnx_has_the_scores(run)
    with pytest.raises(ConfigError, match="Sequential was not converted"):
        run.export("own.nir")


@pytest.mark.parametrize("read", [lambda out: out[-1], lambda out: out.amax(0)], ids=["last", "max"])
def test_exports_and_predictions_read_the_time_steps_as_the_loss_does(read) -> None:
    nir = need("nir", "interop")
    module = make_snntorch()[:3]
    run = train(module, steps=STEPS, precision="fp32", loss=lambda out, y: nn.functional.cross_entropy(read(out), y))
    run.load_into(module)[1].reset_mem()
    expected = read(torch.stack([module(INPUTS) for _ in range(STEPS)])).detach()
    torch.testing.assert_close(compute_scores(run), expected)
    assert_onnx_has_the_scores(run)
    assert [int(one.label) for one in neurofed.predict(INPUTS.numpy(), run=run)] == expected.argmax(1).tolist()
    from_graph = from_nir(nir.read(run.export("own.nir"))).eval()(INPUTS.expand(STEPS, -1, -1))
    torch.testing.assert_close(from_graph.float(), expected, atol=1e-4, rtol=1e-4)
