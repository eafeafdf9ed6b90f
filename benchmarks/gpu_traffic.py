"""DRAM bytes of a training step on a GPU, to check `neuro_engine.cost.gpu`: counted and measured.

Counted on any machine: how often the operations of eager neurons read and write a map. The model's constants come from
this. Measured with an NVIDIA GPU if Nsight Compute can read its counters: DRAM bytes of forward and backward, compared
with the model for that GPU's cache. Otherwise the benchmark prints what is missing, and the results say `skipped`.
"""

from __future__ import annotations

import csv
import io
import math
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import torch
import torch.nn.functional as F
from support.results import Row, finish, must, parse_arguments
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from benchmarks.support.snn.peers import PlainSpike
from neuro_engine.cost.gpu import ERROR_BAND, GPUS, gpu_cost
from neuro_engine.cost.networks import NetworkShape, Window, network

Neurons = Callable[[Tensor], Tensor]

STEPS, NEURONS = 4, 4096
COUNTERS = "dram__bytes_read.sum", "dram__bytes_write.sum"
NETWORKS = {"vgg11": 128, "resnet18": 128, "dvs_gesture": 16, "sew_resnet18": 16}
"""Networks to measure, and their batch sizes."""
_UNTOUCHED = "empty", "empty_like", "new_empty", "empty_strided", "_unsafe_view"
"""Operations that access no memory. Torch does not mark them as views."""
_FILLS = "zeros", "zeros_like", "ones", "ones_like", "full", "full_like", "fill_", "zero_"
"""Operations that do not read memory."""


def plain_neurons(current: Tensor) -> Tensor:
    """LIF neurons (T, ...) with hard, detached reset, in as few torch operations as possible."""
    v, spikes = torch.zeros_like(current[0]), []
    for fed in current:
        h = 0.5 * v + fed
        s: Tensor = PlainSpike.apply(h - 1.0)  # type: ignore[no-untyped-call]
        v = h * (1 - s.detach())
        spikes.append(s)
    return torch.stack(spikes)


def spikingjelly() -> Neurons:
    """The same neurons from SpikingJelly, with its torch backend."""
    from spikingjelly.activation_based import functional, neuron, surrogate

    node = neuron.LIFNode(tau=2.0, detach_reset=True, surrogate_function=surrogate.ATan(), step_mode="m")

    def run(current: Tensor) -> Tensor:
        functional.reset_net(node)
        return node(current)  # type: ignore[no-any-return]

    return run


class _ByteCounter(TorchDispatchMode):
    """Counts the bytes of the inputs and results of all operations that are not views."""

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.read = self.written = self.operations = 0

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = func(*args, **(kwargs or {}))
        name = func._schema.name.partition("::")[2]
        if not func.is_view and name not in _UNTOUCHED:
            read = [] if name in _FILLS else tree_leaves((args, kwargs))
            self.read += sum(_size(t) for t in read if isinstance(t, Tensor))
            self.written += sum(_size(t) for t in tree_leaves(result) if isinstance(t, Tensor))
            self.operations += 1
        return result


def _size(tensor: Tensor) -> int:
    return tensor.numel() * tensor.element_size()


def count(name: str, neurons: Neurons) -> Row:
    """How often neurons read and write a map in FP16 in a time step, forward and backward."""
    current = torch.randn(STEPS, NEURONS, dtype=torch.float16, requires_grad=True)
    kept: dict[int, tuple[int, Any]] = {}

    def keep(tensor: Tensor) -> Tensor:
        storage = tensor.untyped_storage()
        kept[storage.data_ptr()] = storage.nbytes(), storage  # keep the storage, so that its address is not used again
        return tensor

    with torch.autograd.graph.saved_tensors_hooks(keep, lambda tensor: tensor), _ByteCounter() as forward:
        spikes = neurons(current)
    error = torch.ones_like(spikes)
    with _ByteCounter() as backward:
        spikes.backward(error)
    once = _size(current)
    row: Row = {"part": "counted", "neurons": name, "kept": sum(size for size, _ in kept.values()) / once}
    for way, passes in (("forward", forward), ("backward", backward)):
        row |= {f"{way}_reads": passes.read / once, f"{way}_writes": passes.written / once}
        row[f"{way}_launches"] = passes.operations / STEPS
    return row


class ShapeNet(nn.Module):
    """A network with the shapes of the catalogue, in plain torch. Returns the mean of the last layer over time.

    Args:
        shape: the network.
        neurons: function that turns currents into spikes, for all time steps at once.
    """

    def __init__(self, shape: NetworkShape, neurons: Neurons) -> None:
        super().__init__()
        self.shape, self.neurons = shape, neurons
        self.synapses, self.norms = nn.ModuleDict(), nn.ModuleDict()
        for name, g in shape.layers.items():
            window = shape.windows.get(name) or Window.of(g)
            bias = not shape.normalised_by_batch or name in shape.readouts
            conv = nn.Conv2d(g.in_channels, g.out_channels, g.kernel, *window, groups=g.groups, bias=bias)
            self.synapses[_key(name)] = conv
            if not bias:
                self.norms[_key(name)] = nn.BatchNorm2d(g.out_channels)

    def forward(self, x: Tensor) -> Tensor:
        """Turn an input (T, B, C, H, W) into the mean over time of the last layer (B, C, H, W)."""
        sums: dict[tuple[str, ...], Tensor] = {(): x}  # also has the single outputs

        def total(sources: tuple[str, ...]) -> Tensor:
            if sources not in sums:
                sums[sources] = total(sources[:1]) + total(sources[1:])  # the sum of a shortcut is already known
            return sums[sources]

        for name, g in self.shape.layers.items():
            fed = total(self.shape.sources(name))
            current = self._current(name, fed[:1] if g.static else fed)
            current = current.expand(x.shape[0], *current.shape[1:])
            sums[name,] = x = current if name in self.shape.readouts else self.neurons(current)
        return x.mean(0)

    def _current(self, name: str, fed: Tensor) -> Tensor:
        g, folded = self.shape.layers[name], fed.flatten(0, 1)
        flattened = g.in_channels // folded.shape[1]  # number of pixels that a linear layer gets as channels
        sides = (math.isqrt(flattened),) * 2 if flattened > 1 else g.in_size
        if folded.shape[2:] != sides:
            pool = F.adaptive_avg_pool2d if name in self.shape.values else F.adaptive_max_pool2d
            folded = pool(folded, sides)
        folded = folded.reshape(-1, g.in_channels, *g.in_size)
        current = self.synapses[_key(name)](folded)
        if _key(name) in self.norms:
            current = self.norms[_key(name)](current)
        unfolded: Tensor = current.unflatten(0, (fed.shape[0], -1))
        return unfolded


def _key(name: str) -> str:
    return name.replace(".", "_")


def step(name: str, variant: str, batch: int) -> None:
    """The program that Nsight Compute watches: forward and backward of one batch in FP16, after two to warm up."""
    shape = network(name)
    eager = spikingjelly() if find_spec("spikingjelly") else plain_neurons
    net = ShapeNet(shape, eager if variant == "eager" else torch.compile(plain_neurons)).cuda().half()
    first = next(iter(shape.layers.values()))
    x = torch.rand(first.steps, batch, first.in_channels, *first.in_size, device="cuda", dtype=torch.float16)
    for watched in (False, False, True):
        net.zero_grad(set_to_none=True)
        torch.cuda.synchronize()
        if watched:
            torch.cuda.cudart().cudaProfilerStart()
        net(x).float().square().mean().backward()
        torch.cuda.synchronize()
    torch.cuda.cudart().cudaProfilerStop()


def find_missing_tool() -> str | None:
    """One line that says what is missing for the measurement; None if nothing is missing."""
    if not torch.cuda.is_available():
        return "no NVIDIA GPU that torch can use"
    return None if shutil.which("ncu") else "Nsight Compute is missing: `ncu` is not on the PATH"


def read_counters(text: str) -> tuple[float, float]:
    """Bytes read and written, summed over all kernels. `text` is a raw page of Nsight Compute, as CSV in base units.

    Raises:
        ValueError: if the page has no counters.
    """
    lines = text.splitlines()
    start = next((n for n, line in enumerate(lines) if line.startswith('"ID"')), None)
    rows = [] if start is None else list(csv.DictReader(io.StringIO("\n".join(lines[start:]))))
    kernels = [row for row in rows if row["ID"]]  # the first row contains the units
    if not kernels or any(counter not in kernels[0] for counter in COUNTERS):
        said = next((line for line in lines if "ERR" in line or "==ERROR==" in line), "no kernels")
        raise ValueError(f"the counters {' and '.join(COUNTERS)} are missing in the output: {said}")
    read, written = (sum(float(row[counter].replace(",", "")) for row in kernels) for counter in COUNTERS)
    return read, written


def measure(name: str, variant: str, batch: int) -> Row:
    """Bytes of one training step of a network, measured and modelled.

    Nsight Compute must not clear the cache between kernels, because this would cause more traffic. If not all counters
    fit in one pass, the whole program runs again.
    """
    call = f"from benchmarks.gpu_traffic import step; step({name!r}, {variant!r}, {batch})"
    with tempfile.TemporaryDirectory() as folder:
        log = Path(folder) / "ncu.csv"
        options = ["--metrics", ",".join(COUNTERS), "--profile-from-start", "off", "--cache-control", "none"]
        options += ["--replay-mode", "application", "--csv", "--page", "raw", "--print-units", "base"]
        command = ["ncu", *options, "--log-file", str(log), sys.executable, "-c", call]
        done = subprocess.run(command, check=False, capture_output=True, text=True)  # errors are in the log
        text = log.read_text() if log.exists() else ""
    read, written = read_counters(text or done.stdout + done.stderr)
    device = torch.cuda.get_device_properties(0)
    gpu = replace(GPUS["a100_40gb"], name=device.name, l2_bytes=device.L2_cache_size)
    modelled = gpu_cost(network(name), batch, variant, gpu=gpu)
    update = modelled.by_kernel["update"]
    return {
        "part": "measured",
        "gpu": device.name,
        "network": name,
        "variant": variant,
        "batch": batch,
        "read_bytes": read,
        "written_bytes": written,
        "modelled_bytes": modelled.bytes - update,
        "measured_over_modelled": (read + written) / (modelled.bytes - update),
    }


def measure_all(networks: Mapping[str, int]) -> Iterator[Row]:
    """Rows of everything that can be measured here, or one row that says why nothing can."""
    reason = find_missing_tool()
    if reason is None:
        try:
            for name, batch in networks.items():
                for variant in ("eager", "fused"):
                    yield measure(name, variant, batch)
            return
        except ValueError as error:
            reason = str(error)
    print(f"skipped: DRAM bytes were not measured: {reason}")
    yield {"part": "measured", "skipped": reason}


def main() -> None:
    """Run the benchmark."""
    options = parse_arguments(__doc__)
    rows = [count("plain torch", plain_neurons)]
    if find_spec("spikingjelly"):
        rows.append(count("SpikingJelly LIFNode", spikingjelly()))
    rows += measure_all({"vgg11": 16} if options.quick else NETWORKS)
    musts = []
    for row in rows:
        if "measured_over_modelled" in row:
            name = f"{row['network']}, {row['variant']}: bytes measured over modelled"
            musts += [must(name, row["measured_over_modelled"], ">=", 1 - ERROR_BAND)]
            musts += [must(name, row["measured_over_modelled"], "<=", 1 + ERROR_BAND)]
    finish("gpu_traffic", options, (), rows, musts, ["spikingjelly"] if find_spec("spikingjelly") else [])


if __name__ == "__main__":
    main()
