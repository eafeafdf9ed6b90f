"""Runs the apps on Flower's simulation engine, in a process of its own.

`python -m support.flower_ray NODES CONFIG``

CONFIG is a run configuration as JSON, see `neurofed.options.spec.to_run_config`. The run is stored in $NEUROFED_RUNS.
"""

from __future__ import annotations

import json
import sys

from flwr.app import Context
from flwr.serverapp import Grid, ServerApp

from server.flower_runtime.app import run_alone


def main() -> None:
    """Run the apps."""
    from flwr.simulation import run_simulation

    from worker.client_app import app as client_app

    nodes, config = int(sys.argv[1]), json.loads(sys.argv[2])
    server_app = ServerApp()

    @server_app.main()
    def serve(grid: Grid, context: Context) -> None:
        context.run_config.update(config)
        run_alone(grid, context)

    one_cpu = {"client_resources": {"num_cpus": 1, "num_gpus": 0.0}, "init_args": {"include_dashboard": False}}
    run_simulation(server_app, client_app, nodes, backend_config=one_cpu)  # type: ignore[arg-type]


if __name__ == "__main__":
    main()
