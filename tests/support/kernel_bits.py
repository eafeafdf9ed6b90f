"""Prints a digest of what the kernels compute, to compare processors. Run it as a program.

Its arguments are converted backbones, whose spikes are digested too. The last line has `choose_instructions()`.
"""

import hashlib
import itertools
import os
import sys
from pathlib import Path

import numpy as np
import torch
from random_chains import draw_chain
from random_graphs import draw_graph
from random_stages import draw_stages

from neuro_engine import layers
from neuro_engine.engines.forward import LayerSpec
from neuro_engine.engines.function import run_layer
from neuro_engine.engines.plan import plan_synapse
from neuro_engine.engines.sequence import run_sequence
from neuro_engine.kernels import native
from neuro_engine.kernels.integer_check import choose_instructions, draw_example
from neuro_engine.kernels.native.weights import put_outputs_last
from neuro_engine.kernels.native.whitened_adam import ConvUpdate, update_convs
from neuro_engine.models.pretrained import load_backbone
from neuro_engine.models.pretrained.trained_stages import train_stages_at_once
from neuro_engine.network import SpikingNetwork
from neuro_engine.neuron import LIF
from neuro_engine.plain_chain import predict_at_once
from neuro_engine.precision import precision
from neuro_engine.surrogate import Surrogate
from neuro_engine.synapse import ConvSynapse, ConvTransposeSynapse, LinearSynapse
from neuro_engine.trace import Trace
from neuro_engine.trained_chain import train_at_once
from workloads.super_resolution.integer.kernel import train_in_kernel

STEPS, BATCH, SIDE = 3, 2, 7
SYNAPSES = (ConvSynapse(1, 1), ConvSynapse(2, 0), ConvTransposeSynapse(2, 1, 1), LinearSynapse())
CHANNELS = ((1, 16), (17, 5), (70, 33))
NEURONS = ((LIF(), Surrogate("triangle", 1.0)), (LIF(reset="soft", detach_reset=False), Surrogate("atan", 2.0)))
SEVERAL_SPIKES = (
    (LIF(1.0, threshold=0.5, reset="soft", reset_by=1.0, max_spikes=31), Surrogate("rectangle", 1.0)),
    (LIF(0.9, 0.7, 0.2, "soft", False, reset_by=0.3, max_spikes=5), Surrogate("triangle", 0.3)),
)
MORE_STATE = (
    (LIF(0.9), Surrogate("triangle", 1.0)),
    (LIF(0.6, 0.7, 0.9, "soft", False, synapse_leak=0.3, adaptation=0.2), Surrogate("atan", 2.0)),
    (LIF(0.7, learn_leak=True, decay_input=True, learn_threshold=True), Surrogate("sigmoid", 4.0)),
    SEVERAL_SPIKES[1],
)


def _recurrent(draw, channels, neuron, number_format):
    """Results of recurrent neurons, and of a readout on their current, in both directions."""
    current, weight, leak, threshold = (
        torch.from_numpy(draw.uniform(*bounds, size).astype(np.float32)).requires_grad_()
        for bounds, size in (((-1, 2), (5, 7, channels)), ((-0.3, 0.3), (channels,) * 2), *[((0.5, 0.9), channels)] * 2)
    )
    learned, trace = (leak, threshold) if neuron[0].learn_leak else (None, None), Trace()
    spikes = run_sequence(
        current, *learned, weight, None, LayerSpec("", LinearSynapse(), *neuron, False, trace, number_format)
    )
    spikes.backward(torch.from_numpy(draw.uniform(-1, 1, spikes.shape).astype(np.float32)).to(spikes.dtype))
    readout = [native.integrate(current, neuron[0], backward=backward) for backward in (False, True)]
    return [spikes, *readout, *(x.grad for x in (current, weight, *learned) if x is not None)], repr(list(trace))


def _print_digest(number, tensors, counted):
    digest = hashlib.sha256(counted.encode())
    for tensor in tensors:
        digest.update(tensor.detach().contiguous().numpy().tobytes())
    sys.stdout.write(f"{number} {digest.hexdigest()}\n")


def _layer(draw, synapse, channels, neuron, number_format, *, graded):
    """Results of a layer in both directions, with NEUROFED_CROSSOVER=2 from the kernels alone."""
    inputs, outputs = channels
    shape = (inputs,) if synapse == LinearSynapse() else (inputs, SIDE, SIDE)
    weight_shape = (outputs, inputs) if len(shape) == 1 else (outputs, inputs, 3, 3)
    if isinstance(synapse, ConvTransposeSynapse):
        weight_shape = (inputs, outputs, 3, 3)
    mask = draw.random_sample((STEPS, BATCH, *shape)) < 0.3
    values = mask * draw.random_sample(mask.shape) if graded else mask
    x = torch.from_numpy(values.astype(np.float32)).to(number_format.storage).requires_grad_()
    weight, bias = (
        torch.from_numpy(draw.uniform(-0.3, 0.5, size).astype(np.float32)).requires_grad_()
        for size in (weight_shape, outputs)
    )
    trace = Trace()
    spikes = run_layer(x, weight, bias, LayerSpec("layer", synapse, neuron[0], neuron[1], graded, trace, number_format))
    gradient = torch.from_numpy(draw.uniform(-1, 1, spikes.shape).astype(np.float32)).to(spikes.dtype)
    spikes.backward(gradient)
    return [spikes, x.grad, weight.grad, bias.grad], repr(list(trace))


def _chain(draw, neuron, norm, number_format):
    """Results of a small chain's training step in one call for each direction."""
    options = {"norm": norm, "neuron": neuron[0], "surrogate": neuron[1]}
    network = SpikingNetwork(
        {
            "first": layers.SpikingConv2d(2, 17, 3, 1, 1, analog_input=True, **options),
            "mean": layers.AvgPool2d(2),
            "second": layers.SpikingConv2d(17, 40, 2, **options),
            "flatten": layers.Flatten(),
            "recurrent": layers.SpikingRecurrent(160, 21, **options),
            "readout": layers.Readout(21, 5, mean=False),
        }
    )
    return _train_chain(draw, network, number_format, (STEPS, BATCH, 2, SIDE, SIDE))


def _blocks(draw, neuron, norm, number_format):
    """The same with residual blocks. In fp16, neurons with only a membrane are computed together with their pools."""
    options = {"norm": norm, "neuron": neuron[0], "surrogate": neuron[1]}

    def conv(inputs, outputs, kernel, stride=1):
        return layers.SpikingConv2d(inputs, outputs, kernel, stride, kernel // 2, **options)

    parts = {
        "first": layers.SpikingConv2d(2, 16, 5, 1, 2),
        "pool1": layers.MaxPool2d(2),
        "second": conv(16, 48, 3),
        "pool2": layers.MaxPool2d(2),
        "identity": layers.BinaryResidual([conv(48, 24, 3), conv(24, 48, 3)]),
        "shortcut": layers.BinaryResidual([conv(48, 70, 3, 2), conv(70, 70, 3)], conv(48, 70, 1, 2)),
        "mean": layers.GlobalAvgPool2d(),
        "readout": layers.Readout(70, 5, mean=False),
    }
    return _train_chain(draw, SpikingNetwork(parts), number_format, (STEPS, BATCH, 2, 12, 16), spikes=True)


def _train_chain(draw, network, number_format, input_shape, *, spikes=False):
    network.set_precision(number_format.name)

    def draw_like(shape):
        return torch.from_numpy(draw.uniform(-0.5, 1, shape).astype(np.float32))

    for name, parameter in network.named_parameters():  # torch's sigmoid has other bits on another processor, but at 0
        parameter.data = torch.zeros_like(parameter) if "leak" in name else draw_like(parameter.shape)
    with network.recording(trace := Trace()):
        x = draw_like(input_shape)
        output = train_at_once(network.layers, (x > 0.5).float() if spikes else x)
        output.backward(draw_like(output.shape))
    return [output, *(p.grad for p in network.parameters()), *network.buffers()], repr(list(trace))


def _fine_tune(seed):
    """Results of a converted ResNet's training step, and of its optimizer."""
    rng = np.random.RandomState(seed)

    def draw(*shape):
        return torch.from_numpy(rng.uniform(0, 1, shape).astype(np.float32))

    network, x = draw_stages(seed)
    with network.recording(trace := Trace()):
        output = train_stages_at_once(list(network.layers.values()), x)
        output.backward(draw(*output.shape))
    weight, grad = (put_outputs_last(draw(32, 19, 3, 3)) for _ in range(2))
    bias, moments = draw(32), [draw(size) for size in (weight.numel(), weight.numel(), 32, 32)]
    basis = (draw(7, 19), draw(19, 7)) if seed else (draw(19, 19), None)
    update = ConvUpdate(weight, bias, grad, draw(32), moments, draw(32), draw(19), *basis, (0.1, 0.2), 1)
    update_convs([update], (0.9, 0.99), 1e-8)
    return [output, *(p.grad for p in network.parameters()), weight, bias, *moments], repr(list(trace))


def _train_graph(seed, width):
    """Results of a training step with joined channels and signed neurons. The wide one has dense tiles."""
    network, x = draw_graph(seed, width)
    with network.recording(trace := Trace()):
        output = train_in_kernel(network.layers["graph"], x)
        output.backward(torch.from_numpy(np.random.RandomState(seed).uniform(-1, 1, output.shape).astype(np.float32)))
    return [output, *(p.grad for p in network.parameters())], repr(list(trace))


def _winograd(draw, *, as_bits):
    """BP and WG of a dense layer. Its first channels are so sparse that some sums have no term."""

    def draw_halves(*shape):
        values = draw.uniform(-1, 1, shape)
        values[:, :3] *= draw.random_sample(values[:, :3].shape) < 0.02
        return torch.from_numpy(values.astype(np.float16))

    x, weight, grad = draw_halves(2, 80, 13, 18), draw_halves(48, 80, 3, 3), draw_halves(2, 48, 13, 18)
    plan = plan_synapse(ConvSynapse(1, 1), x.shape, weight.shape)
    error = native.gather(grad, weight, None, plan.backward, x.shape, torch.float16, transposed=True)
    source = native.pack((x != 0).half())[0] if as_bits else x
    return [error, native.scatter(source, grad, plan.forward, weight.shape)], ""


def main():
    torch.set_num_threads(1)
    assert native.library() is not None, native.unavailable_reason()
    formats = precision("fp16"), precision("fp32")
    cases = itertools.chain.from_iterable(
        itertools.product(SYNAPSES, CHANNELS, neurons, formats, (False, True)) for neurons in (NEURONS, SEVERAL_SPIKES)
    )
    for number, (synapse, channels, neuron, number_format, graded) in enumerate(cases):
        draw = np.random.RandomState(number)
        _print_digest(number, *_layer(draw, synapse, channels, neuron, number_format, graded=graded))
    for number, case in enumerate(itertools.product((5, 80), MORE_STATE, formats)):
        _print_digest(number, *_recurrent(np.random.RandomState(number), *case))
    for number, (crossover, *case) in enumerate(
        itertools.product(("0", "2"), (NEURONS[0], *MORE_STATE[1:3]), ("weight", "batch"), formats)
    ):
        os.environ["NEUROFED_CROSSOVER"] = crossover
        _print_digest(number, *_chain(np.random.RandomState(number), *case))
    soft = LIF(1.0, reset="soft", detach_reset=False), Surrogate("triangle", 1.0)
    for number, case in enumerate(itertools.product((soft, MORE_STATE[1]), ("weight", "batch"), formats)):
        _print_digest(number, *_blocks(np.random.RandomState(number), *case))
    for number in range(40):
        network, x = draw_chain(number)
        with torch.no_grad(), network.recording(trace := Trace()):
            _print_digest(number, [predict_at_once(network.layers, x)], repr(list(trace)))
    for number in range(2):
        _print_digest(number, *_fine_tune(number))
    for number, width in enumerate((20, 64)):
        _print_digest(number, *_train_graph(number, width))
    for number, as_bits in enumerate((False, True)):
        _print_digest(number, *_winograd(np.random.RandomState(number), as_bits=as_bits))
    images = torch.from_numpy(np.random.RandomState(0).uniform(-2, 2, (1, 2, 3, 40, 40)).astype(np.float32))
    for number, (channels, max_spikes) in enumerate(itertools.product((3, 134), (31, 127, 255))):
        network, x, operands = draw_example(number, (2, 3, 21, 30), channels, max_spikes, dot=True)
        found = network.run(x, operands, torch.float16, (1, 2, 3, 5, 6, 7, 8, 10), (6,), counts=True)
        _print_digest(number, [*found.maps.values(), found.sums[6]], repr(found.counts))
    ways = ((False, "2"), (True, "2"), (True, "0"))  # the integer kernel, the float kernels, torch's convolutions
    for file, (trainable, crossover) in itertools.product(sys.argv[1:], ways):
        os.environ["NEUROFED_CROSSOVER"] = crossover
        _print_digest(0, load_backbone(Path(file)).network(trainable=trainable).maps(images).values(), "")
    sys.stdout.write(f"{choose_instructions()}\n")


if __name__ == "__main__":
    main()
