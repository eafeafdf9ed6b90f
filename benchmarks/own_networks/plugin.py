"""The workload that real workers find by its entry point."""

import neurofed
from benchmarks.own_networks.speed import ON_WORKERS, draw_federation

WORKLOAD = neurofed.define_workload(*draw_federation(ON_WORKERS), name="own-network")
