"""Finds the tensors of the layers that stay on their client: the argument `local` of `define_workload`."""

from __future__ import annotations

from collections.abc import Sequence

from torch import nn

from neurofed.errors import ConfigError, nearest


def find_local_names(network: nn.Module, module: nn.Module, local: Sequence[str | type]) -> list[str]:
    """The names in the network's `state_dict`.

    Args:
        network: runs the module.
        module: the user's module within it.
        local: classes of layers, and names of layers or tensors in the module.

    Raises:
        ConfigError: if an entry matches no tensor.
    """
    tensors = module.state_dict(keep_vars=True)
    chosen = set[int]()
    for entry in local:
        layers = module.named_modules(remove_duplicate=False)
        paths = [entry] if isinstance(entry, str) else [path for path, part in layers if isinstance(part, entry)]
        found = [x for name, x in tensors.items() if any(f"{name}.".startswith(f"{path}.") for path in paths)]
        if not found:
            names = [*(name for name, _ in module.named_modules() if name), *tensors]
            advice = nearest(entry, names) if isinstance(entry, str) else "name a class of its layers"
            raise ConfigError(f"local: {type(module).__name__} has no tensors in {entry!r}: {advice}")
        chosen.update(map(id, found))
    return [name for name, x in network.state_dict(keep_vars=True).items() if id(x) in chosen]
