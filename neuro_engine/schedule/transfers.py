"""The transfers over the mesh between the tasks of a batch."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from neuro_engine.cost.noc import Link, NocParameters, NocTraffic, all_reduce, multicast, reduction
from neuro_engine.mapping import CoreMapping, LayerWork, MappingSetup
from neuro_engine.mapping.placement import (
    find_flows,
    first_core_of_layer,
    first_cores,
    locate_layers,
    place_cores,
    replica_pairs,
)


class TransferLoad(NamedTuple):
    """A transfer: its links, cycles on each link, cycles of the last flit's route, and bytes times links."""

    links: NDArray[np.int_]
    cycles: NDArray[np.float64]
    latency: float
    byte_hops: float


class Transfers:
    """The transfers between the layers of a mapping, placed on a mesh.

    Args:
        work: the layers.
        mapping: a mapping with splits.
        setup: how the batch runs.
        noc: the mesh, or None if transfers between cores take no time.

    Attributes:
        links: the links in use, with their numbers.
    """

    def __init__(
        self, work: tuple[LayerWork, ...], mapping: CoreMapping, setup: MappingSetup, noc: NocParameters | None
    ) -> None:
        self.work, self.mapping, self.setup, self.noc = work, mapping, setup, noc
        self.nodes = place_cores(work, mapping, noc.rows, noc.columns) if noc else ()
        self.links: dict[Link, int] = {}
        self._loads: dict[tuple[int, int, int, bool], TransferLoad | None] = {}

    def spikes(self, source: int, target: int, micro_batch: int) -> TransferLoad | None:
        """One tile of the spikes of layer `source` for layer `target`, in the replicas that process the micro-batch."""
        return self._between(source, target, micro_batch, forward=True)

    def gradients(self, source: int, target: int, micro_batch: int) -> TransferLoad | None:
        """One tile of the gradient of those spikes, in the opposite direction.

        Layers whose outputs `target` adds up share one gradient. If they are on the same cores, it is sent once: only
        the last of these layers waits for it, because its BP runs first.
        """
        cores = first_core_of_layer(self.mapping, source, micro_batch)
        if any(
            other > source and first_core_of_layer(self.mapping, other, micro_batch) == cores
            for other in self.work[target].inputs
        ):
            return None
        return self._between(source, target, micro_batch, forward=False)

    def weight_gradients(self, layer: int) -> TransferLoad | None:
        """The sum of a layer's weight gradients over the cores that compute the same channels."""
        if self.noc is None:
            return None
        index, position = locate_layers(self.mapping)[layer]
        stage, first, total = self.mapping.stages[index], first_cores(self.mapping)[index], NocTraffic()
        split = stage.splits[position]
        for part in range(split.channels):
            members = [
                self.nodes[first + replica * stage.cores + part * split.rows + row]
                for replica in range(stage.replicas)
                for row in range(split.rows)
            ]
            size = self.work[layer].exchanged.weight_gradients / split.channels
            total += all_reduce(self.noc, tuple(members), size)
        return self._load(self.noc, total)

    def _between(self, source: int, target: int, micro_batch: int, *, forward: bool) -> TransferLoad | None:
        if self.noc is None:
            return None
        key = source, target, micro_batch % replica_pairs(self.mapping, source, target), forward
        if key not in self._loads:
            exchanged, total = self.work[source].exchanged, NocTraffic()
            for flow in find_flows(self.work, self.mapping, source, target, micro_batch):
                at, readers = self.nodes[flow.producer], [self.nodes[core] for core in flow.consumers]
                if forward:
                    total += multicast(self.noc, at, readers, exchanged.spikes * flow.fraction / self.setup.tiles)
                else:
                    total += reduction(self.noc, readers, at, exchanged.gradients * flow.fraction / self.setup.tiles)
            self._loads[key] = self._load(self.noc, total)
        return self._loads[key]

    def _load(self, noc: NocParameters, traffic: NocTraffic) -> TransferLoad | None:
        if not traffic.flits:
            return None
        numbers = [self.links.setdefault(link, len(self.links)) for link in traffic.flits]
        cycles = np.array(list(traffic.flits.values())) / noc.flits_per_cycle
        return TransferLoad(np.array(numbers), cycles, traffic.hops * noc.hop_cycles, traffic.byte_hops)
