"""Stores the densities of a run that has trained `spiking_resnet18`, for `neurofed claims`.

    python -m benchmarks.paper_densities runs/RUN

The figures of `claims` then change, so run `benchmarks.paper_chip` again.
"""

from __future__ import annotations

import argparse
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

from neuro_engine.cost.networks import network
from neuro_engine.cost.networks.catalogue import match_trained_names
from neuro_engine.cost.sparsity import LayerSparsity
from neuro_engine.studies import paper
from neuro_engine.studies.measured_step import MeasuredStep
from neurofed import units
from neurofed.events.log import fold_log
from neurofed.report.data import report_data
from neurofed.report.step import read_step
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC
from neurofed.storage.run_folder import EVENTS_FILE

NETWORK = "spiking_resnet18"


def main() -> None:
    """Write the file."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("run", type=Path, help="folder of the run")
    try:
        table = list_densities(report_data(fold_log(parser.parse_args().run / EVENTS_FILE)))
    except ValueError as error:
        parser.error(str(error))
    write_atomically(paper.find_densities(NETWORK), (json.dumps(table, indent=1) + "\n").encode(), PUBLIC)
    print(f"{paper.find_densities(NETWORK)}: {table['origin']}")


def list_densities(report: dict[str, Any]) -> dict[str, Any]:
    """The content of the file, from a run's report.

    Raises:
        ValueError: if the run has stored no step, or has trained another network.
    """
    if not (report["step"] and report["step"]["counts"]):
        raise ValueError(
            f"the run {report['run_id']!r} has stored no step; train with this version, without --no-trace"
        )
    step, accuracy = read_step(report["step"], report["run_id"]), report["final"]["accuracy"]
    side = next(iter(step.shape.layers.values())).in_size[0]
    origin = (
        f"measured in round {report['step']['round']} of a run on {side} pixels, accuracy {units.percent(accuracy)}"
    )
    return {"origin": origin, "sparsity": replace(paper.SPARSITY, layers=rename_layers(step)).table()}


def rename_layers(step: MeasuredStep) -> dict[str, LayerSparsity]:
    """The densities by the names of the catalogue. A projection is costed with the neurons of its block's last layer.

    The catalogue's network has batch norms, so its gradients stay dense whatever the trained one had.
    """
    measured = step.sparsity.layers
    shape = network(NETWORK)
    published = match_trained_names(NETWORK)
    names = {published.get(layer, layer): layer for layer in measured}
    if set(names) != set(shape.layers):
        raise ValueError(f"expected the layers of {NETWORK}, got {', '.join(measured)}")
    layers = {}
    for name in shape.layers:
        neurons = measured[names[name.replace(".shortcut", ".conv2")]]
        layers[name] = replace(neurons, input_density=measured[names[name]].input_density, gradient_density=None)
    return layers


if __name__ == "__main__":
    main()
