"""Dense pixels are summed in tiles. Which of them share a tile depends on the threads, so it must not matter."""

import pytest
import torch

from neuro_engine.engines.plan import plan_synapse
from neuro_engine.kernels import native
from neuro_engine.kernels.choice import kernels_of
from neuro_engine.synapse import ConvSynapse


@pytest.mark.parametrize("dtype", [torch.float16, torch.float32])
@pytest.mark.parametrize(
    ("inputs", "outputs", "density"), [(64, 64, 1.0), (130, 110, 0.65), (64, 45, 0.95), (48, 64, 0.9), (88, 30, 0.9)]
)
def test_an_image_has_the_same_error_alone_and_in_a_batch(dtype, inputs, outputs, density):
    if kernels_of(torch.zeros(1)) is not native:
        pytest.skip("the kernels are not compiled")
    torch.manual_seed(0)
    synapse, weight = ConvSynapse(1, 1), torch.randn(outputs, inputs, 3, 3).to(dtype)
    gradient = (torch.randn(9, outputs, 2, 2) * (torch.rand(9, outputs, 2, 2) < density)).to(dtype)

    def propagate(part):
        shape = torch.Size((len(part), inputs, 2, 2))
        geometry = plan_synapse(synapse, shape, weight.shape).backward
        return native.gather(part, weight, None, geometry, shape, torch.float32, transposed=True).clone()

    together = propagate(gradient)
    assert torch.equal(together, torch.cat([propagate(image) for image in gradient.split(1)]))  # too few for a tile
    exact = synapse.input_gradient(gradient.double(), weight.double(), together.shape)
    torch.testing.assert_close(together.double(), exact, atol=1e-4, rtol=0)
