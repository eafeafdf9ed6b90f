"""The C types of the kernels that Python calls, so that ctypes refuses a wrong number or type of arguments."""

from __future__ import annotations

import ctypes
import functools
from collections.abc import Callable
from typing import Any, Final

_TYPES: Final[dict[str, Any]] = {
    "P": ctypes.c_void_p,
    "i": ctypes.c_int32,
    "I": ctypes.c_uint32,
    "q": ctypes.c_int64,
    "f": ctypes.c_float,
    "d": ctypes.c_double,
    "": None,
}
_INPUT_FLAG: Final = (1,)

SIGNATURES: Final = {
    # chain.c
    "run_chain": ("PqPPqiPPi", "i"),
    # integer.c
    "integer_block": ("i", "i"),
    "has_integer_dot": ("", "i"),
    "find_integer_budgets": ("PqqPi", "i"),
    "run_integer_network": ("PPqPqPii", "i"),
    # layer.c
    "whole_forward": ("PPPPPPPPPPi", "i"),
    "whole_backward": ("PPPPiPPPPPPPPPPi", "i"),
    # maps.c
    "pack": ("PiqqPPPi", "i"),
    "unpack": ("PqqPii", "i"),
    "count_pairs": ("PPPPi", "i"),
    "count_depthwise_pairs": ("PPPPi", "i"),
    "tally": ("PqqqqPPPP", "i"),
    "pool_forward": ("PiqqqqqqPPi", "i"),
    "pool_backward": ("PPiqqqqqqPi", "i"),
    "round_half": ("PqIPi", "i"),
    "round_sequences": ("PqqqPi", "i"),
    "count_planes": ("PqqqqfPPi", "i"),
    # neuron.c
    "neuron_forward": ("PPiiPPPiPPiPqqqi", "i"),
    "neuron_backward": ("PPPPiiPPPPPqqqi", "i"),
    "leak_sums": ("PPPiiPqqqi", "i"),
    "integrate": ("PffiqqPi", "i"),
    # norm.c
    "channel_sums": ("PiqqPi", "i"),
    "norm_backward": ("PPiPPPqqPi", "i"),
    # residual.c
    "measure_residual": ("PqP", "i"),
    "residual_forward": ("PqPPPPPqPPi", "i"),
    "residual_backward": ("PqPPPPPqPi", "i"),
    # sequence.c
    "sequence_tasks": ("P", "i"),
    "sequence_forward": ("PPiPPi", "i"),
    "sequence_backward": ("PPPPPPPi", "i"),
    # synapse.c
    "synapse_gather": ("PiPPiPPqPPiPi", "i"),
    "synapse_scatter": ("PiPPiPqi", "i"),
    # tokens.c
    "multiply_tokens": ("PPqPPPPii", "i"),
    # training.c
    "measure_training": ("PqP", "i"),
    "train_forward": ("PqPPPPPPPi", "i"),
    "train_backward": ("PqPPPPPiPPiPi", "i"),
    # transpose.c
    "transpose_maps": ("PPiqqqi", "i"),
    # weights.c
    "to_half": ("PqPPi", "i"),
    "unscale": ("PPqfPi", "i"),
    "standardise": ("PPqqfPPPi", "i"),
    "standardise_backward": ("PPPPPqqPPi", "i"),
    "arrange": ("PiqqqiPi", "i"),
    "collect": ("PqqqqPi", "i"),
    # whitened_adam.c
    "whitened_adam": ("Pqi", "i"),
    # winograd.c
    "suits_dense_winograd": ("P", "i"),
    # fixed.c
    "fixed_add": ("PPqqi", "I"),
    "fixed_scale": ("PPqd", ""),
    "squared_distance": ("PPq", "d"),
}
"""Each kernel's arguments and result, in the letters of the module `struct`. A test compares them with the C files."""


@functools.cache
def bind_kernel(library: ctypes.CDLL, name: str) -> Callable[..., Any]:
    """A library's kernel, as a function that checks its arguments."""
    arguments, result = SIGNATURES[name]
    prototype = ctypes.CFUNCTYPE(_TYPES[result], *(_TYPES[letter] for letter in arguments))
    # With `argtypes` alone, ctypes would accept too many arguments
    function: Callable[..., Any] = prototype((name, library), (_INPUT_FLAG,) * len(arguments))
    function.__name__ = name
    return function
