"""Sees each torch function that a module calls, and adds its products, thresholds and batch norms to a forward pass.

The meter watches functions and not layers, so it sees each matrix product and each threshold, whichever code calls it.
"""

from __future__ import annotations

import re
import weakref
from collections.abc import Callable, Hashable, Mapping, MutableMapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, NamedTuple, TypeAlias

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import _disable_current_modes
from torch.utils._pytree import tree_map_only
from torch.utils.weak import WeakIdKeyDictionary

from neuro_engine.interop.module_copy import find_tensors
from neuro_engine.meter import neurons
from neuro_engine.meter.call_sites import find_site
from neuro_engine.meter.composites import REWRITTEN
from neuro_engine.meter.counters import ProductCounter, SynapseCounter, Zeros
from neuro_engine.meter.forward_pass import ForwardPass, choose_free_name
from neuro_engine.meter.functions import Function, bind_arguments, list_functions
from neuro_engine.meter.module_calls import Part, Role
from neuro_engine.meter.neurons import Population
from neuro_engine.meter.nonzeros import count_fired, hide_operations, sum_whole_numbers
from neuro_engine.meter.origins import UNKNOWN, NeuronsId, Origin, OriginTable, join_origins, make_origin
from neuro_engine.meter.products import READERS, Contraction, SynapseCall, is_plain_einsum
from neuro_engine.meter.spike_counts import find_spike_value
from neuro_engine.trace import Engine, EngineCount

_Arguments: TypeAlias = tuple[Any, ...]
_Keywords: TypeAlias = Mapping[str, Any]
_Handler: TypeAlias = Callable[["Watcher", Function, _Arguments, _Keywords], Any]
GradientHandler: TypeAlias = Callable[[ForwardPass, SynapseCounter | ProductCounter, int, Tensor], None]
"""Gets the gradient of a call's output: the pass, the counter, the number of the call, and the gradient."""

_HOLDERS = (Tensor, tuple, list)
_WEIGHT_SUFFIX = re.compile(r"(^|\.)(parametrizations\.)?weight(_orig|_v|\.original\d*)?$")


class _KnownSynapse(NamedTuple):
    """A product of an input and a parameter. In the next time step, only the input and the output are new."""

    forward: ForwardPass
    signature: tuple[Any, ...]
    call: SynapseCall
    name: str
    counter: SynapseCounter
    current: Origin


class Watcher(TorchFunctionMode):
    """Context manager: counts into `forward`. It calls each function with the module's own arguments.

    Args:
        forward: the first pass.
        origins: has those of the parameters and the inputs, and gets all others.
        zeros: what counts as zero.
        on_gradient: called in backward passes.
        caller_globals: the globals of the code that calls the forward methods.

    Attributes:
        running: the parts whose forward methods run, the innermost last.
        recent_layers: the layers that have run since the list was emptied.
        recent_gates: the thresholds within a library's gated cell since it was replaced.
        has_gradients: whether the user's loop has called the module with gradients.
        is_audited: whether an `Audit` is active, which must not see what is counted here.
        keeps_order: whether other layers count into the same trace, so that each layer must take its place at once.
    """

    def __init__(
        self,
        forward: ForwardPass,
        origins: OriginTable,
        zeros: Zeros,
        on_gradient: GradientHandler,
        caller_globals: object,
    ) -> None:
        super().__init__()
        self._caller_globals = caller_globals
        self.forward, self._origins, self._zeros, self._on_gradient = forward, origins, zeros, on_gradient
        self.running: list[Part] = []
        self.recent_layers: list[str] = []
        self.recent_gates = Population(())
        self.has_gradients = self.is_audited = self.keeps_order = False
        self._layer_names: dict[Hashable, str] = {}
        self._without_node: list[tuple[Tensor, _GradientHook]] = []
        self._known: dict[tuple[Function, Part, int], _KnownSynapse] = {}
        self._newest: tuple[SynapseCall, str, SynapseCounter] | None = None
        self._mixed_at: MutableMapping[Tensor, Hashable] = WeakIdKeyDictionary()
        self._compared: tuple[weakref.ref[Tensor], NeuronsId] | None = None

    def __torch_function__(self, func: Function, types: Any, args: _Arguments = (), kwargs: Any = None) -> Any:
        if (handle := _HANDLERS.get(func)) is not None:
            return handle(self, func, args, kwargs or {})
        if self.forward.signed_modules and func in _MIXING:
            return self._mix(func, args, kwargs or {})
        output = func(*args, **kwargs) if kwargs else func(*args)
        if type(output) is Tensor or (isinstance(output, _HOLDERS) and type(output) is not torch.Size):
            origin = self._origins.join((*args, *kwargs.values()) if kwargs else args)
            if origin is not UNKNOWN:
                self._origins.set(output, origin)
        return output

    def finish_call(self) -> None:
        """A product within an `autograd.Function` gets its node only when that function returns."""
        for output, hook in self._without_node:
            if output.grad_fn is not None:
                hook.attach(output)
        self._without_node.clear()

    # Functions that cost nothing

    def _run_plainly(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        output = func(*args, **kwargs)
        self._origins.set(output, self._origins.join((*args, *kwargs.values()) if kwargs else args))
        return output

    def _create(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """The result has only the shape or the type of an argument."""
        return func(*args, **kwargs)

    def _convert(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """The result has the values of the first argument."""
        output = func(*args, **kwargs)
        self._origins.set(output, self._origins.get(args[0]))
        return output

    def _assign(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        output, origin = func(*args, **kwargs), self._origins.join(args)
        self._origins.set(args[0], origin)
        if (base := args[0]._base) is not None:
            self._origins.set(base, join_origins(self._origins.get(base), origin))
        return output

    def _pool(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """The result of a pool or a dropout no longer shows which neurons have fired."""
        if self.forward.signed_modules:
            tensors = [x for x in (*args, *kwargs.values()) if isinstance(x, Tensor)]
            if len(tensors) == 1:  # the maximum of two tensors is no pool
                x = tensors[0]
                place = self.running[-1], find_site(self._caller_globals), x.shape
                self.forward.observe_spikes(place, x, self._origins.get(x))
        return self._run_plainly(func, args, kwargs)

    def _pool_spikes(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """Spikes keep their rate in a mean. Behind a pool, they have left the neurons of their current."""
        x = args[0] if args else kwargs["input"]
        origin, output = self._origins.get(x), self._pool(func, args, kwargs)
        if not (origin.spikes or origin.is_input) or origin.find_unfired_currents() or not x.numel():
            return output
        averages = func in _AVERAGING
        spike = origin.averaged_spike
        if averages or origin.currents:
            with hide_operations():
                if (found := find_spike_value(x, origin)) is None:
                    return output
            spike = found if averages else spike
        is_pool = func not in _MEANS and bool(origin.spikes)
        currents = frozenset() if is_pool else origin.currents
        self._origins.set(
            output, make_origin(currents, origin.spikes, origin.is_input, None, is_pool or origin.is_pooled, spike)
        )
        return output

    def _mix(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """A sum, a slice or a norm may be all that takes some spikes. A loop's running total has no new ones."""
        operands = [x for x in args if isinstance(x, Tensor) and self._origins.get(x).spikes]
        if not (operands and self.forward.signed_modules):
            return self._run_plainly(func, args, kwargs)
        place = self.running[-1], find_site(self._caller_globals)
        for x in operands:
            if self._mixed_at.get(x) != place:
                self.forward.observe_spikes((place, x.shape), x, self._origins.get(x), is_operand=True)
        output = self._run_plainly(func, args, kwargs)
        if isinstance(output, Tensor):
            self._mixed_at[output] = place
        return output

    # Products

    def _multiply(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        if func is torch.einsum and not is_plain_einsum(args):
            return self._run_composite(func, args, kwargs)
        with self._pause_audit():
            output = func(*args, **kwargs)
            if self.running[-1].role is Role.OURS or not (isinstance(output, Tensor) and output.numel()):
                return output
            origin = self._count_product(READERS[func](args, kwargs, output), output)
        given = self._origins.join((*args, *kwargs.values()))
        if origin is None:
            origin = given
        elif func in _ADDING:
            origin = join_origins(origin, self._origins.get(args[0]))
        self._origins.set(output, origin)
        return output

    def _multiply_by_parameter(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """A loop over time repeats its products, so each is read only once in a pass."""
        if kwargs or self.is_audited or type(args[1]) is not nn.Parameter:
            return self._multiply(func, args, kwargs)
        x, weight = args[:2]
        source, key = self._origins.get(x), (func, self.running[-1], id(weight))
        signature = x.layout, x.shape, weight.shape, args[3:], source.weight, self._origins.get(weight)
        known = self._known.get(key)
        if known and known.forward is self.forward and known.call.weight is weight and known.signature == signature:
            output = func(*args)
            number = known.counter.add(SynapseCall(x, *known.call[1:]), source)
            self._watch_output(known.name, known.counter, number, output)
            self._origins.set(output, known.current)
            return output
        before = self._newest
        output = self._multiply(func, args, kwargs)
        if self._newest and self._newest is not before and self._newest[0].weight is weight and source.weight is None:
            self._known[key] = _KnownSynapse(self.forward, signature, *self._newest, self._origins.get(output))
        return output

    def _count_product(self, call: SynapseCall | Contraction | None, output: Tensor) -> Origin | None:
        """Returns the origin of the output, or None if there is nothing to count."""
        if call is None or not call[0].numel():
            return None
        if {call[0].layout, call[1].layout} != {torch.strided}:
            self._name_sparse_product()
            return None
        if isinstance(call, Contraction):
            left, right = self._origins.get(call.left), self._origins.get(call.right)
            if left.is_signal and right.is_signal:
                return self._count_pair(call, (left, right), output)
            is_left_weight = right.is_signal or (left.weight is not None and right.weight is None)
            call = (call.swap() if is_left_weight else call).to_synapse()
        return self._count_synapse(call, output)

    def _multiply_sparse(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        self._name_sparse_product()
        with self._pause_audit():
            return self._run_plainly(func, args, kwargs)

    def _name_sparse_product(self) -> None:
        self.forward.coverage.gaps[f"a sparse product in {self.running[-1].title}"] = True

    def _multiply_elements(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """In `(x[:, None] * weight).sum(-1)`, each input meets many weights. These are synapses, but not counted."""
        output = self._gate(func, args, kwargs)
        if self.is_audited and (part := self.running[-1]).role is Role.WATCHED and len(args) == 2:
            for x, weight in (args, args[::-1]):
                is_matrix = self._origins.get(weight).weight and sum(size > 1 for size in weight.shape) > 1
                if is_matrix and self._origins.get(x).is_signal and output.numel() > x.numel():
                    self.forward.coverage.hidden_ops[part.title] += output.numel()
        return output

    def _count_synapse(self, call: SynapseCall, output: Tensor) -> Origin | None:
        source, weight = self._origins.get(call.input), self._origins.get(call.weight).weight
        if weight is not None:
            title = self._title_weights(weight.name, call.weight) + (".weights" if source.weight else "")
            name = self._name_layer(title, (title, call.wiring, call.weight.storage_offset()))
            self.forward.coverage.owners.setdefault(weight.name, name)
        elif (site := find_site(self._caller_globals)) is not None:
            name = self._name_layer(self._title_product(), (self.running[-1], site, call.wiring))
        else:
            return None
        counter = self.forward.synapses.get(name) or self._add_counter(name, SynapseCounter(call.wiring, self._zeros))
        assert isinstance(counter, SynapseCounter)
        self._watch_output(name, counter, counter.add(call, source), output)
        if weight is not None and isinstance(call.weight, nn.Parameter):
            self._newest = call._replace(input=call.weight), name, counter  # it must not keep the input alive
        if self.is_audited:
            self.forward.coverage.counted_ops += call.input.numel() // counter.shape.inputs * counter.shape.synapses
        if source.weight and weight:  # such as the two factors of a low-rank matrix
            return make_origin(weight=max(source.weight, weight))
        return make_origin(frozenset([name]))

    def _count_pair(self, call: Contraction, origins: tuple[Origin, Origin], output: Tensor) -> Origin | None:
        if (site := find_site(self._caller_globals)) is None:
            return None
        name = self._name_layer(self._title_product(), (self.running[-1], site))
        counter = self.forward.synapses.get(name) or self._add_counter(name, ProductCounter())
        assert isinstance(counter, ProductCounter)
        self._watch_output(name, counter, counter.add(call, origins), output)
        if self.is_audited:
            self.forward.coverage.counted_ops += output.numel() * call.plan().inner
        return make_origin(frozenset([name]))

    def _title_weights(self, parameter: str, weight: Tensor) -> str:
        part = self.running[-1]
        is_own = "weight" in part.module._parameters and part.module._parameters["weight"] is weight
        return (part.name if is_own else _WEIGHT_SUFFIX.sub("", parameter)) or "layer"  # layers may share a parameter

    def _title_product(self) -> str:
        return f"{self.running[-1].name}.product".removeprefix(".")

    def _name_layer(self, title: str, key: Hashable) -> str:
        if key not in self._layer_names:
            self._layer_names[key] = choose_free_name(title, set(self._layer_names.values()))
        return self._layer_names[key]

    def _add_counter(self, name: str, counter: SynapseCounter | ProductCounter) -> SynapseCounter | ProductCounter:
        self.forward.synapses[name] = counter
        self.forward.note_start(name)
        self._credit_running(name)
        self.forward.coverage.owners.setdefault(name, name)
        if self.keeps_order:
            self.forward.trace.record(name, Engine.FP, EngineCount())
        return counter

    def _credit_running(self, layer: str = "") -> None:
        """Something of the running module is counted. A layer, if it is given, updates its parameters."""
        part, coverage = self.running[-1], self.forward.coverage
        coverage.idle_modules[part.title] = False
        if layer and part.role is not Role.NEURONS:
            coverage.owners.setdefault(part.name, layer)

    def _watch_output(self, name: str, counter: SynapseCounter | ProductCounter, call: int, output: Tensor) -> None:
        if self.running[-1].role is Role.NEURONS:
            self.recent_layers.append(name)
        if output.grad_fn is not None:
            _GradientHook(self._on_gradient, self.forward, counter, call).attach(output)
        elif self.has_gradients and not torch.is_grad_enabled():
            self._without_node.append((output, _GradientHook(self._on_gradient, self.forward, counter, call)))

    def _run_composite(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """Count the products of a copy of the function's work. It gets the gradients of the real outputs."""
        with self._pause_audit():
            output = func(*args, **kwargs)
            if self.running[-1].role is Role.OURS:
                return output
            args, kwargs = tree_map_only(Tensor, self._detach, (args, kwargs))
            with torch.random.fork_rng(devices=[]), torch.autograd.graph.saved_tensors_hooks(_keep, _keep), self:
                copies = REWRITTEN[func](*args, **kwargs)
        pairs = list(zip(find_tensors(output), copies, strict=False))
        for real, copied in pairs:
            self._origins.set(real, self._origins.get(copied))
        if pairs := [(real, copied) for real, copied in pairs if real.requires_grad and copied.requires_grad]:
            reals, copies = zip(*pairs, strict=True)
            torch.autograd.graph.register_multi_grad_hook(reals, partial(_pass_on_gradients, copies))
        return output

    def _detach(self, x: Tensor) -> Tensor:
        detached = x.detach().requires_grad_(x.requires_grad)
        self._origins.set(detached, self._origins.get(x))
        return detached

    def _pause_audit(self) -> AbstractContextManager[object]:
        return _disable_current_modes() if self.is_audited else nullcontext()

    # Batch norms

    def _normalise(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        given = bind_arguments("input running_mean running_var weight bias training", args, kwargs)
        self._count_norm(given["input"], is_training=given.get("training", False))
        return self._mix(func, args, kwargs)

    def _take_variance(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """A variance over the first axis is that of a hand-written batch norm."""
        given = bind_arguments("input dim", args, kwargs)
        axes = given.get("dim", given.get("axis"))
        if 0 in (axes if isinstance(axes, tuple | list) else [axes]) and not isinstance(axes, bool):
            self._count_norm(given["input"], is_training=True)
        return self._run_plainly(func, args, kwargs)

    def _count_norm(self, x: Tensor, *, is_training: bool) -> None:
        """In evaluation a norm costs nothing, because the weights before it take its factor."""
        origin, part = self._origins.get(x), self.running[-1]
        if part.role is Role.OURS or not origin.is_signal:
            return
        sources = origin.find_unfired_currents()
        name = min(sources) if len(sources) == 1 else part.name or "norm"
        self._credit_running(name)
        if is_training:
            self.forward.normalised[name] += x.numel()
            self.forward.note_start(name)

    # Thresholds

    def _compare(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        operands = [*args, *kwargs.values()]
        membrane, threshold = operands[:2] if func in neurons.ABOVE else operands[1::-1]
        origin = self._origins.get(membrane)
        output = self._run_plainly(func, args, kwargs)
        if func in neurons.BELOW:
            self._allow_signs()
            if self._origins.get(threshold).is_signal:
                self.forward.masking_modules.add(self.running[-1].name)
        is_sign_test = isinstance(threshold, int | float) and threshold == 0
        if is_sign_test and origin.is_pooled and not origin.currents and membrane.numel() and membrane.amin() >= 0:
            return output  # a mask of pooled spikes
        name = self._count_spikes(origin, output, output)
        if name and is_sign_test and not origin.spikes:
            self._compared = weakref.ref(membrane), name
        return output

    def _step(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        origin = self._origins.get(args[0] if args else kwargs.get("input"))
        output = self._run_plainly(func, args, kwargs)
        if origin.is_signal:
            self._allow_signs()
            self._count_spikes(origin, output, output > 0)
        return output

    def _round(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """The result stays a current too, because a threshold may follow a quantised membrane."""
        origin = self._origins.get(args[0] if args else kwargs.get("input"))
        output = self._run_plainly(func, args, kwargs)
        if origin.is_signal and isinstance(output, Tensor) and output.numel():
            self._allow_signs()
            most = float(output.detach().amax())
            if most <= neurons.MAX_SPIKES and self._count_spikes(origin, output, output > 0, int(most)):
                self._origins.set(output, join_origins(self._origins.get(output), origin))
        return output

    def _allow_signs(self) -> None:
        self.forward.signed_modules.add(self.running[-1].name)

    def _gate(self, func: Function, args: _Arguments, kwargs: _Keywords) -> Any:
        """`x * (x > 0)` is a ReLU."""
        if self._compared is not None:
            membrane, name = self._compared[0](), self._compared[1]
            if id(membrane) in map(id, args) and name in self._origins.join(args).spikes:
                self._compared = None
                self.forward.add_neurons(name, Population((), rejected_steps=1))
                output = func(*args, **kwargs)
                self._origins.set(output, self._origins.get(membrane))
                return output
        return self._run_plainly(func, args, kwargs)

    def _count_spikes(self, origin: Origin, output: Any, fired: Tensor, max_spikes: int = 1) -> NeuronsId | None:
        """Add a time step, if a threshold can be that of neurons. Returns these, and marks the output as theirs."""
        part = self.running[-1]
        if part.neurons is not None and part.neurons.has_gates:
            self.recent_gates.add(Population((), updates=fired.numel(), fired=int(torch.count_nonzero(fired))))
        if part.role is not Role.WATCHED or not isinstance(output, Tensor) or output.dim() < 2:
            return None
        if not (
            origin.currents or origin.is_pooled or (origin.is_signal and neurons.is_named_like_neurons(part.module))
        ):
            return None
        if (site := find_site(self._caller_globals)) is None:
            return None
        name = NeuronsId(part.name, site, origin.currents)
        count = spikes = count_fired(fired)
        if max_spikes > 1:
            with hide_operations():
                spikes = sum_whole_numbers(output.clamp(min=0))
        counts = Population(output.shape, True, 0, 1, output.numel(), count, max(1, max_spikes), spikes=spikes)
        self.forward.note_threshold(name)
        self.forward.add_neurons(name, counts)
        self.forward.note_quantisers(origin.spikes, name)
        self.forward.note_feeders(name, origin)
        self._credit_running()
        self._origins.set(output, make_origin(spikes=frozenset([name])))
        return name


class _GradientHook:
    """Passes on the gradient of a call's output. A closure would be ten objects for the garbage collector to follow."""

    __slots__ = ("_call", "_counter", "_forward", "_handle", "_layout", "_number")

    def __init__(
        self, handle: GradientHandler, forward: ForwardPass, counter: SynapseCounter | ProductCounter, call: int
    ) -> None:
        self._handle, self._forward, self._counter, self._call = handle, forward, counter, call
        self._layout: tuple[Sequence[int], Sequence[int]] | None = None
        self._number = 0

    def attach(self, output: Tensor) -> None:
        """A change in place takes the node of a view out of the graph, but not that of its base."""
        owner, base = output, output._base
        if base is not None and base.grad_fn is not None and base.is_contiguous() and base.numel() == output.numel():
            owner, self._layout = base, (output.shape, output.stride())
        self._number, node = owner.output_nr, owner.grad_fn
        assert node is not None
        node.register_prehook(self)

    def __call__(self, gradients: tuple[Tensor | None, ...]) -> None:
        if (gradient := gradients[self._number]) is not None:
            gradient = gradient if self._layout is None else gradient.contiguous().as_strided(*self._layout)
            self._handle(self._forward, self._counter, self._call, gradient)


def _keep(x: Tensor) -> Tensor:
    return x.detach()


def _pass_on_gradients(outputs: tuple[Tensor, ...], gradients: Any) -> None:
    pairs = [(x, gradient) for x, gradient in zip(outputs, gradients, strict=True) if gradient is not None]
    torch.autograd.backward([x for x, _ in pairs], [gradient for _, gradient in pairs], retain_graph=True)


_ADDING = list_functions("addmm baddbmm addmv")
_SPARSE = list_functions("smm hspmm sspaddmm") | {torch.sparse.mm, torch.sparse.addmm}
_CREATING = "zeros_like ones_like empty_like full_like rand_like randn_like new_zeros new_ones new_empty new_full"
_POOLS = " ".join(
    f"{kind}_pool{axes}d {kind}_pool{axes}d_with_indices"
    for kind in ("avg", "max", "lp", "adaptive_avg", "adaptive_max", "fractional_max")
    for axes in (1, 2, 3)
)
_MEANS = list_functions("mean")
_AVERAGING = _MEANS | list_functions(" ".join(name for name in _POOLS.split() if "avg" in name))
_LIKE_POOLS = "sum max amax min amin interpolate dropout dropout1d dropout2d dropout3d"
_MIXING = list_functions("add iadd radd getitem narrow select index_select split chunk unbind layer_norm group_norm")
_HANDLERS: Mapping[Function, _Handler] = {
    **dict.fromkeys(list_functions(_LIKE_POOLS), Watcher._pool),
    **dict.fromkeys(list_functions(_POOLS) | _MEANS, Watcher._pool_spikes),
    **dict.fromkeys(list_functions(f"{_CREATING} size dim numel"), Watcher._create),
    **dict.fromkeys(list_functions("to type_as view_as reshape_as expand_as"), Watcher._convert),
    **dict.fromkeys(list_functions("setitem copy"), Watcher._assign),
    **dict.fromkeys(REWRITTEN, Watcher._run_composite),
    **dict.fromkeys(READERS, Watcher._multiply),
    **dict.fromkeys(list_functions("linear matmul mm conv1d conv2d conv3d"), Watcher._multiply_by_parameter),
    torch.nn.functional.batch_norm: Watcher._normalise,
    **dict.fromkeys(list_functions("var std var_mean std_mean"), Watcher._take_variance),
    **dict.fromkeys(neurons.ABOVE | neurons.BELOW, Watcher._compare),
    **dict.fromkeys(neurons.STEPS, Watcher._step),
    **dict.fromkeys(neurons.ROUNDINGS, Watcher._round),
    **dict.fromkeys(list_functions("where"), Watcher._gate),
    **dict.fromkeys(list_functions("mul"), Watcher._multiply_elements),
    **dict.fromkeys(_SPARSE, Watcher._multiply_sparse),
}
