"""One forward pass of a module with all its time steps, and how its synapses and neurons become layers of a trace.

The layers are those of a converted network. Neurons that get one synapse's current, which nothing else takes, form a
layer with it. Any other current goes through memory. A synapse that only makes the output is a readout.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Hashable, Iterator
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from torch import Tensor

from neuro_engine.geometry import Geometry
from neuro_engine.meter.counters import ProductCounter, SynapseCounter
from neuro_engine.meter.coverage import Coverage
from neuro_engine.meter.neurons import Population
from neuro_engine.meter.nonzeros import hide_operations
from neuro_engine.meter.origins import NeuronsId, Origin
from neuro_engine.meter.spike_values import ObservedSpikes, SpikeTotal, count_spikes
from neuro_engine.trace import Engine, EngineCount, TensorClass, TensorCount, Trace, batch_norm_passes


class BatchSize(NamedTuple):
    """The examples of a batch, and the time steps of each. 0 means unknown."""

    examples: int = 0
    steps: int = 0


UNDECLARED = BatchSize()


@dataclass(slots=True)
class _Layer:
    """A layer of the trace.

    Attributes:
        place: when it first ran.
        synapse: its products, if it has any.
        neurons: its neurons, if it has any.
        sources: the layers whose gradients show that BP has passed its neurons.
        is_recurrent: whether its synapse returns spikes to their own neurons.
    """

    place: int
    synapse: SynapseCounter | ProductCounter | None = None
    neurons: Population | None = None
    sources: frozenset[str] = frozenset()
    is_recurrent: bool = False


@dataclass(eq=False)
class ForwardPass:
    """Collects what a pass does. It ends with `close`, but backward passes can follow at any time.

    Attributes:
        trace: gets the counts.
        coverage: gets what is missing from them.
        declared: the size of its batch, as far as it is known.
        is_repeat: whether a backward pass computes this part of an earlier pass again.
        synapses: the products, by layer.
        populations: the neurons, and the thresholds that may be neurons.
        normalised: number of the values that a batch norm takes in training, by layer.
        outputs: the origins of what the module has returned.
        input_shape: of the first tensor that it got.
        output_shape: of the first tensor that it returned.
        is_closed: whether the forward pass has ended.
        returned_modules: the modules whose first call has ended.
        signed_modules: the modules whose thresholds may also make negative spikes.
        masking_modules: those of them that may remove the spikes of small membranes.
        feeders: for neurons that get spikes without a synapse, the neurons that send them.
        found: the size that its tensors suggest, once it has ended.
        dense_ops: of each layer in FP, once it has ended.
    """

    trace: Trace
    coverage: Coverage
    declared: BatchSize = UNDECLARED
    is_repeat: bool = False
    synapses: dict[str, SynapseCounter | ProductCounter] = field(default_factory=dict)
    populations: dict[NeuronsId, Population] = field(default_factory=dict)
    normalised: Counter[str] = field(default_factory=Counter)
    outputs: set[Origin] = field(default_factory=set)
    input_shape: tuple[int, ...] = ()
    output_shape: tuple[int, ...] = ()
    is_closed: bool = False
    returned_modules: set[str] = field(default_factory=set)
    signed_modules: set[str] = field(default_factory=set)
    masking_modules: set[str] = field(default_factory=set)
    feeders: dict[NeuronsId, set[NeuronsId]] = field(default_factory=dict)
    found: BatchSize = UNDECLARED
    dense_ops: Counter[str] = field(default_factory=Counter)
    _observed: dict[tuple[Hashable, Origin], ObservedSpikes] = field(default_factory=dict)
    _operands: dict[tuple[Hashable, Origin], ObservedSpikes] = field(default_factory=dict)
    _places: dict[object, int] = field(default_factory=dict)
    _layers: dict[str, _Layer] = field(default_factory=dict)
    _chosen: dict[NeuronsId, Population] = field(default_factory=dict)

    @property
    def size(self) -> BatchSize:
        """The declared size, and the found one for what is not declared."""
        return BatchSize(self.declared.examples or self.found.examples, self.declared.steps or self.found.steps)

    def are_steps_guessed(self) -> bool:
        """Whether its time steps are only the calls of neurons or synapses, after `close`."""
        if self.declared.steps:
            return False
        if self._chosen:  # a library's neurons for whole sequences have a known time axis
            return not all(neurons.examples for neurons in self._chosen.values())
        return any(isinstance(x, SynapseCounter) and x.calls > 1 for x in self.synapses.values())

    def note_start(self, part: str | NeuronsId) -> None:
        """Keep the order in which synapses, norms and neurons first run."""
        self._places.setdefault(part, len(self._places))

    def add_neurons(self, name: NeuronsId, counts: Population) -> None:
        """Add time steps of neurons."""
        if (population := self.populations.get(name)) is not None:
            population.add(counts)
        else:
            self.populations[name] = counts
            self.note_start(name)

    def note_threshold(self, name: NeuronsId) -> None:
        """A second threshold on one current, in a module's first call, may make negative spikes."""
        if name in self.populations or name.module in self.returned_modules:
            return
        if any(other.module == name.module and other.sources == name.sources for other in self.populations):
            self.signed_modules.add(name.module)

    def observe_spikes(self, place: Hashable, x: Tensor, origin: Origin, *, is_operand: bool = False) -> None:
        """Look at a tensor that passes a place in the code, if it may have negative spikes."""
        if any(neurons.module in self.signed_modules for neurons in origin.spikes):
            observed = self._operands if is_operand else self._observed
            with hide_operations():
                observed.setdefault((place, origin), ObservedSpikes()).add(x, origin)

    def note_feeders(self, name: NeuronsId, membrane: Origin) -> None:
        """Keep the spikes in a membrane, except those of its own reset."""
        for other in membrane.spikes:
            if other.module != name.module or other.sources != name.sources:
                self.feeders.setdefault(name, set()).add(other)

    def note_quantisers(self, earlier: frozenset[NeuronsId], name: NeuronsId) -> None:
        """A threshold has got a current that another module has rounded. That module has no neurons."""
        for other in earlier:
            if (
                other.site
                and other.sources
                and other.module != name.module
                and other.sources == name.sources
                and other in self.populations
            ):
                self.populations[other].rejected_steps += 1

    def close(self) -> None:
        """End the forward pass, and record its counts."""
        if self.is_closed:
            return
        self.is_closed = True
        self._find_layers()
        populations = [layer.neurons for layer in self._layers.values() if layer.neurons]
        steps = max((neurons.steps for neurons in populations), default=1)
        self.found = BatchSize(self._find_examples(populations), steps)
        for synapse in self.synapses.values():
            synapse.finish_forward(steps if steps > 1 else self.size.steps, self.size.examples)
        if self.signed_modules:
            self._count_negative_spikes()
        self._add_readouts()
        for name, layer in self._layers.items():
            for count in self._count_forward(name, layer):
                self.trace.record(name, Engine.FP, count)
                self.dense_ops[name] += count.dense_ops
        if not self.is_repeat:
            self._name_unknown_neurons()

    def describe_layers(self, size: BatchSize) -> dict[str, Geometry]:
        """The shapes of the layers with synapses, after `close`."""
        return {name: self._describe(x, x.synapse, size) for name, x in self._layers.items() if x.synapse is not None}

    def record_backward(self) -> None:
        """Record the backward passes since the last call."""
        passes = {}
        for name, synapse in self.synapses.items():
            passes[name], counts = synapse.take_backward(shares_gradient=self._layers[name].is_recurrent)
            for engine, count in counts.items():
                self.trace.record(name, engine, count)
        for name, layer in self._layers.items():
            times = max((passes.get(source, 0) for source in (name, *layer.sources)), default=0)
            if not times and layer.neurons and layer.neurons.learns:  # such as a learned leak behind frozen weights
                times = min(1, max(passes.values(), default=0))
            for count in list(self._count_backward(name, layer)) * times:
                self.trace.record(name, Engine.BP, count)

    # The layers

    def _find_layers(self) -> None:
        recurrent = {name for name, synapse in self.synapses.items() if _returns_to_itself(name, synapse.inputs)}
        layers = {name: _Layer(self._places[name]) for name in self.normalised}
        for name, synapse in self.synapses.items():
            layers[name] = _Layer(self._places[name], synapse, is_recurrent=name in recurrent)
        populations = self._choose_populations(recurrent)
        takers = Counter(source for neurons in populations for source in neurons.sources)
        takers.update(self._find_currents_of_products(recurrent))
        for neurons, (place, population) in populations.items():
            self._chosen[neurons] = population
            source = min(neurons.sources, default="")
            is_alone = len(neurons.sources) == 1 and takers[source] == 1
            if is_alone and isinstance(self.synapses.get(source), SynapseCounter):
                name = source
                layers[name] = replace(layers[name], neurons=population, is_recurrent=False)
            else:
                name = choose_free_name(neurons.module or "neurons", layers)
                layers[name] = _Layer(
                    place, None, population, neurons.sources or self._find_sources_of_feeders(neurons)
                )
            self.coverage.owners.setdefault(neurons.module, name)
        self._layers = dict(sorted(layers.items(), key=lambda item: item[1].place))

    def _find_sources_of_feeders(self, neurons: NeuronsId) -> frozenset[str]:
        fed = [feeders for name, feeders in self.feeders.items() if name._replace(site=()) == neurons]
        return frozenset(source for feeders in fed for feeder in feeders for source in feeder.sources)

    def _find_used_thresholds(self) -> set[tuple[str, tuple[int, ...]]]:
        """The modules and sites of the spikes that reach a synapse or an output, also through other neurons."""
        origins = self.outputs.union(*(synapse.inputs for synapse in self.synapses.values()))
        used = {neurons[:2] for origin in origins for neurons in origin.spikes}
        for name, feeders in reversed(self.feeders.items()):
            if not name.site or name[:2] in used:
                used.update(x[:2] for x in feeders if x.sources.isdisjoint(name.sources))
        return used

    def _choose_populations(self, recurrent: set[str]) -> dict[NeuronsId, tuple[int, Population]]:
        """The neurons with their places. Of a module's thresholds on the same current, the last makes the spikes."""
        used = self._find_used_thresholds()
        by_site: dict[NeuronsId, tuple[int, Population]] = {}
        for neurons, population in self.populations.items():
            if neurons.site and neurons[:2] not in used:
                continue
            # The first step may have no recurrent current. One synapse may also take both input and feedback
            key = neurons._replace(sources=neurons.sources - recurrent or neurons.sources)
            if key in by_site:
                by_site[key][1].add(population)
            else:
                by_site[key] = self._places[neurons], population
        accepted = {key: found for key, found in by_site.items() if found[1].rejected_steps < found[1].steps}
        by_steps = sorted(accepted.items(), key=lambda item: item[1][1].updates)  # a reset may skip the first step
        return {key._replace(site=()): found for key, found in by_steps}

    def _count_negative_spikes(self) -> None:
        """A threshold has counted only one sign, so the tensors behind it correct the count."""
        observed = [(place, spikes) for (place, _), spikes in self._observed.items()]
        observed += [(name, x.observe_inputs()) for name, x in self.synapses.items() if isinstance(x, SynapseCounter)]
        operands = [(place, len(origin.spikes), spikes) for (place, origin), spikes in self._operands.items()]
        self._observed.clear()
        self._operands.clear()
        for neurons, population in self._chosen.items():
            count = self._count_fired(neurons, population, observed)
            if count is None:  # an operand may lack the spikes of a threshold, so only the most complete ones count
                most = max(
                    (thresholds for _, thresholds, x in operands if x.come_from(neurons, self.feeders)), default=0
                )
                complete = [(place, x) for place, thresholds, x in operands if thresholds == most]
                count = self._count_fired(neurons, population, complete)
            if count is not None:
                population.fired, population.spikes = count.fired, count.spikes or population.spikes

    def _count_fired(
        self, neurons: NeuronsId, population: Population, observed: list[tuple[Hashable, ObservedSpikes]]
    ) -> SpikeTotal | None:
        """The first place with negative spikes counts, because no pool or dropout has changed them there."""
        by_place: dict[Hashable, list[ObservedSpikes]] = defaultdict(list)
        for place, spikes in observed:
            if spikes.come_from(neurons, self.feeders):
                by_place[place].append(spikes)
        positive = []
        for parts in by_place.values():
            with hide_operations():
                count = count_spikes(parts, population.updates)
            if count is None:
                continue
            if any(x.values.is_signed for x in parts):
                return count
            # A batch may have no negative spikes. Then one of the thresholds has made all spikes
            senders = [self.populations.get(name) for x in parts for origin in x.origins for name in origin.spikes]
            is_masked = neurons.module in self.masking_modules and count.fired < population.fired
            if is_masked or any(sender and sender.fired == count.fired for sender in senders):
                positive.append(count)
        unchanged = [count for count in positive if count.fired == population.fired]
        return next(iter(unchanged or positive), None)

    def _find_currents_of_products(self, recurrent: set[str]) -> set[str]:
        """The layers whose current a product takes without neurons between them."""
        origins = {x for name, synapse in self.synapses.items() if name not in recurrent for x in synapse.inputs}
        return {name for origin in origins for name in origin.find_unfired_currents()}

    def _add_readouts(self) -> None:
        taken = self._find_currents_of_products(set()).union(*(layer.sources for layer in self._layers.values()))
        for name in {name for origin in self.outputs for name in origin.currents} - taken:
            layer = self._layers.get(name)
            if layer and isinstance(layer.synapse, SynapseCounter) and not (layer.neurons or layer.is_recurrent):
                layer.neurons = Population((), fires=False, updates=layer.synapse.count_outputs())

    def _find_examples(self, populations: list[Population]) -> int:
        """The size of the batch. An input's first two axes are time and batch, in an unknown order."""
        if stated := [neurons.examples for neurons in populations if neurons.examples]:
            return stated[0]
        if len(self.output_shape) == 2:
            return max(1, self.output_shape[0])
        stepped = [neurons.shape[0] for neurons in populations if neurons.steps > 1]
        repeated = [x for x in self.synapses.values() if isinstance(x, SynapseCounter) and x.calls > 1]
        stepped += [synapse.rows // synapse.calls for synapse in repeated]
        sizes = [size for size in (*stepped, *self.input_shape[:1]) if size in self.input_shape[:2]]
        return max(1, sizes[0]) if sizes else 1

    def _describe(self, layer: _Layer, synapse: SynapseCounter | ProductCounter, size: BatchSize) -> Geometry:
        shape = synapse.describe(size.steps, size.examples)
        if isinstance(synapse, ProductCounter):
            return shape
        shape = replace(shape, input_spikes=self._find_input_spikes(synapse))
        if layer.neurons is None:
            return shape
        has_all_steps = layer.neurons.updates == size.steps * synapse.count_outputs()
        steps = size.steps if has_all_steps else layer.neurons.steps
        if shape.steps == 1 < steps and layer.neurons.updates > synapse.count_outputs():
            shape = replace(shape, steps=steps, static=True)  # the module computes the current once
        return replace(shape, output_spikes=layer.neurons.max_spikes)

    def _find_input_spikes(self, synapse: SynapseCounter | ProductCounter) -> int:
        """The most spikes of an input, if integer neurons send them. Otherwise 1."""
        if not (isinstance(synapse, SynapseCounter) and synapse.takes_whole_numbers):
            return 1
        senders = [self.populations.get(neurons) for origin in synapse.inputs for neurons in origin.spikes]
        return max((x.max_spikes for x in senders if x), default=1)

    def _name_unknown_neurons(self) -> None:
        for name, synapse in self.synapses.items():
            has_spikes = isinstance(synapse, SynapseCounter) and synapse.nonzeros and not synapse.is_analog
            is_explained = any(x.spikes or (x.is_input and not x.currents) for x in synapse.inputs)
            is_within_neurons = any(name in neurons.sources and not neurons.site for neurons in self.populations)
            if has_spikes and not is_explained and not (self._layers[name].is_recurrent and is_within_neurons):
                self.coverage.gaps[f"the neurons before {name}"] = False

    # Their counts, apart from the products

    def _count_forward(self, name: str, layer: _Layer) -> Iterator[EngineCount]:
        if layer.synapse is not None:
            yield layer.synapse.count_forward(has_integer_spikes=self._find_input_spikes(layer.synapse) > 1)
        if elements := self._count_normalised(name, layer):
            yield batch_norm_passes(elements)[Engine.FP]
        current = _move_current(layer)
        yield EngineCount(writes=current) if layer.synapse else EngineCount(reads=current)
        if (neurons := layer.neurons) is not None:
            writes = {TensorClass.MEMBRANE: TensorCount.values(neurons.updates, neurons.updates)}
            if neurons.fires:
                store = TensorCount.values if neurons.max_spikes > 1 else TensorCount.bitmap
                writes[TensorClass.SPIKES] = store(neurons.updates, neurons.fired)
            spikes = neurons.spikes if neurons.max_spikes > 1 else neurons.fired
            yield EngineCount(neuron_updates=neurons.updates, writes=writes, spikes=spikes)

    def _count_backward(self, name: str, layer: _Layer) -> Iterator[EngineCount]:
        if elements := self._count_normalised(name, layer):
            yield batch_norm_passes(elements)[Engine.BP]
        current = _move_current(layer)
        yield EngineCount(reads=current) if layer.synapse else EngineCount(writes=current)
        if (neurons := layer.neurons) is not None:
            reads = {TensorClass.MEMBRANE: TensorCount.values(neurons.updates, neurons.updates)}
            yield EngineCount(multiplies=True, neuron_updates=neurons.updates, reads=reads)

    def _count_normalised(self, name: str, layer: _Layer) -> int:
        if isinstance(layer.synapse, SynapseCounter):
            return self.normalised[name] // layer.synapse.repeats
        return self.normalised[name]


def _move_current(layer: _Layer) -> dict[TensorClass, TensorCount]:
    """The current that goes through memory: from a synapse without neurons, or to neurons without a synapse."""
    if isinstance(layer.synapse, SynapseCounter) and not (layer.neurons or layer.is_recurrent):
        elements = layer.synapse.count_outputs()
    elif layer.neurons and not layer.synapse:
        elements = layer.neurons.updates
    else:
        return {}
    return {TensorClass.CURRENT: TensorCount.values(elements, elements)}


def _returns_to_itself(name: str, inputs: set[Origin]) -> bool:
    return any(name in x.currents or any(name in neurons.sources for neurons in x.spikes) for x in inputs)


def choose_free_name(name: str, taken: Container[str]) -> str:
    """The name, with a number if it is taken."""
    chosen, number = name, 1
    while chosen in taken:
        number += 1
        chosen = f"{name}#{number}"
    return chosen
