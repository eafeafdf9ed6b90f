"""Lists a module's parts without its own methods. Rockpool's `modules` and `parameters` return dictionaries."""

from __future__ import annotations

from torch import nn


def list_children(module: nn.Module) -> dict[str, nn.Module]:
    """The modules directly within a module, by name."""
    return {name: child for name, child in module._modules.items() if child is not None}


def list_modules(module: nn.Module) -> dict[str, nn.Module]:
    """The module and all within it, as torch's `named_modules` lists them."""
    found: dict[int, tuple[str, nn.Module]] = {}
    waiting = [("", module)]
    while waiting:
        path, part = waiting.pop()
        if id(part) not in found:
            found[id(part)] = path, part
            waiting += [(f"{path}.{name}".removeprefix("."), x) for name, x in reversed(list_children(part).items())]
    return dict(found.values())


def list_parameters(module: nn.Module) -> dict[str, nn.Parameter]:
    """All parameters, as torch's `named_parameters` lists them."""
    found: dict[int, tuple[str, nn.Parameter]] = {}
    for path, part in list_modules(module).items():
        for name, parameter in part._parameters.items():
            if parameter is not None:
                found.setdefault(id(parameter), (f"{path}.{name}".removeprefix("."), parameter))
    return dict(found.values())


def is_compiled(module: nn.Module) -> bool:
    """Whether `torch.compile` has wrapped this module itself."""
    return "_orig_mod" in module._modules or module._compiled_call_impl is not None
