"""Marks the tests that open a user's checkpoint of torch, which our oldest torch refuses."""

import pytest
import torch

needs_safe_torch = pytest.mark.skipif(
    torch.__version__ < "2.10", reason="needs torch 2.10, to open a checkpoint safely"
)
