"""Large values are rounded as torch rounds them, however they lie in memory."""

import pytest
import torch

from neuro_engine.engines.storage import round_steps

LAYOUTS = {
    "steps first": lambda x: x,
    "batch first": lambda x: x.transpose(0, 1).contiguous().transpose(0, 1),
    "channels last": lambda x: x.movedim(2, -1).contiguous().movedim(-1, 2),
    "with gaps": lambda x: x[:, ::2],
    "one step": lambda x: x[:1],
}


@pytest.mark.parametrize("dtype", [torch.float16, torch.float32], ids=str)
@pytest.mark.parametrize("features", [(5001,), (3, 41, 43)], ids=str)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_large_values_are_rounded_as_by_torch(layout, features, dtype):
    torch.manual_seed(0)
    x = LAYOUTS[layout](100 ** torch.randn(8, 7, *features))
    torch.testing.assert_close(round_steps(x, dtype), x.to(dtype), rtol=0, atol=0)
