"""Attention: SpikingJelly's block, exact counts, and the cost of products whose operands both change."""

import importlib
from dataclasses import replace

import pytest
import torch
import torch.nn.functional as F
from support.common import need

from neuro_engine.calibration import calibrate
from neuro_engine.chip import Chip
from neuro_engine.core_group import CoreGroup
from neuro_engine.cost import list_loads
from neuro_engine.cost.arrays import array_work
from neuro_engine.cost.cycles import describe_step
from neuro_engine.encoding import direct
from neuro_engine.layers import MatMul, SpikingSelfAttention
from neuro_engine.models.transformer import spiking_transformer
from neuro_engine.trace import Engine, TensorClass, Trace

CHIP = Chip.load("core20_28nm")


@pytest.mark.slow
def test_the_block_has_the_spikes_and_gradients_of_spikingjellys() -> None:
    need("spikingjelly.activation_based", "interop")
    torch.manual_seed(0)
    theirs, ours = (part.double() for part in importlib.import_module("support.spikformer").equal_blocks(32, 2))
    x = (torch.rand(4, 3, 32, 5, 6) < 0.2).double().requires_grad_()
    expected, got, grad = theirs(x), ours(x), torch.randn_like(x)
    assert torch.equal(got, expected)
    wanted = torch.autograd.grad(expected, (x, theirs.attn.qkv_conv_bn[0].weight), grad)
    found = torch.autograd.grad(got, (x, ours.attention.body.key.weight), grad)
    assert found[1].any()
    torch.testing.assert_close((found[0], found[1][..., 0]), (wanted[0], wanted[1][32:64]))


def test_a_product_counts_the_pairs_of_nonzeros() -> None:
    torch.manual_seed(0)
    a, b, grad = (torch.randn(3, 2, 4, *sides).relu() for sides in ((5, 6), (6, 7), (5, 7)))
    a, layer = a.sign(), MatMul((False, True))
    trace = layer.trace = Trace()
    layer(a.requires_grad_(), b.requires_grad_()).backward(grad)
    torch.testing.assert_close((a.grad, b.grad), (grad @ b.mT, a.mT @ grad))
    for engine, (left, right) in {Engine.FP: (a, b), Engine.BP: (grad, b.mT), Engine.WG: (a.mT, grad)}.items():
        count = trace.count("MatMul", engine)
        assert list(count.step_ops) == (left.sign() @ right.sign()).flatten(1).sum(1).tolist()
        assert (count.dense_ops, count.multiplies) == (a.numel() * 7, engine is Engine.BP)
    forward, shape = trace.count("MatMul", Engine.FP), trace.geometry["MatMul"]
    read = {kind: tensor.bytes for kind, tensor in forward.reads.items()}
    assert read == {TensorClass.SPIKES: a.numel() // 8, TensorClass.INPUT: 2 * b.numel()}
    own, shared = (array_work(Engine.FP, forward, replace(shape, per_sample=of), 1, CHIP) for of in (True, False))
    assert own.reads.second >= b.numel() > shared.reads.second


@pytest.mark.slow
@pytest.mark.parametrize("norm", ["weight", "batch"])
def test_a_transformer_learns_and_can_be_mapped(norm) -> None:
    torch.manual_seed(0)
    network = spiking_transformer(classes=4, channels=3, side=16, norm=norm, width=0.25, blocks=1)
    x = direct(torch.randn(4, 3, 1, 1) + torch.randn(4, 3, 16, 16), 2)
    calibrate(network, x)
    group, optimizer = CoreGroup(network, CHIP), torch.optim.Adam(network.parameters(), 1e-2)
    steps = [group.train_step(x, torch.arange(4), F.cross_entropy, optimizer) for _ in range(15)]
    assert steps[-1].loss < steps[0].loss / 2
    trace = steps[0].trace
    cost = group.compute_cost(trace)
    assert len(describe_step(list_loads(cost.layers), trace, CHIP)) == len(trace.layers)
    for name in ("key_value", "attend"):
        product = cost.layers[f"block1.attention.body.{name}", Engine.FP]
        assert product.executed_ops
        assert not product.multiplies


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: SpikingSelfAttention(10, 4), "multiple of heads=4, got 10"),
        (lambda: SpikingSelfAttention(8, kind="softmax"), "unknown kind='softmax'"),
        (lambda: SpikingSelfAttention(8)(torch.ones(2, 2, 8)), "expected an input"),
        (lambda: MatMul()(torch.ones(2, 2, 3, 4), torch.ones(2, 2, 3, 4)), r"got \(2, 2, 3, 4\) and"),
        (lambda: spiking_transformer(classes=2, channels=1, side=8, width=0), "width above 0"),
    ],
)
def test_wrong_arguments_are_refused(call, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        call()
