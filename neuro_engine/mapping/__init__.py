"""Maps the layers of a network to the cores of a chip.

`map_layers` is a greedy method that needs one load per layer. `search_mapping` finds the best pipeline of stages,
measured by the closed form of `estimate_cycles`. A stage is a run of layers on one or more replicas of a group of
cores. The caller provides the loads.
"""

from neuro_engine.mapping.closed_form import CycleEstimate, MappingSetup, best_split, estimate_cycles, refetch_fraction
from neuro_engine.mapping.greedy import CoreMapping, Stage, map_layers
from neuro_engine.mapping.optimum import greedy_mapping, search_mapping
from neuro_engine.mapping.split import Split, core_shares, largest_core_share
from neuro_engine.mapping.work import ExchangedBytes, LayerWork, PerEngine, ResidentWeights, layer_work

busiest_share = largest_core_share  # its name up to version 0.4

__all__ = [
    "CoreMapping",
    "CycleEstimate",
    "ExchangedBytes",
    "LayerWork",
    "MappingSetup",
    "PerEngine",
    "ResidentWeights",
    "Split",
    "Stage",
    "best_split",
    "busiest_share",
    "core_shares",
    "estimate_cycles",
    "greedy_mapping",
    "largest_core_share",
    "layer_work",
    "map_layers",
    "refetch_fraction",
    "search_mapping",
]
