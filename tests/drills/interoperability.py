"""Converts networks of snnTorch, SpikingJelly and NIR, and exports ours to ONNX and NIR. It compares the results.

Each row's `source` says whether the network is the real one or was rebuilt. Converted networks have random weights.
NIR's tests are in the source archive of the installed version; without `--nir-source` they are left out.
`make .venv/interop` installs the other libraries.

pip download --no-deps --no-binary nir nir==1.0.4 && tar xf nir-1.0.4.tar.gz
PYTHONPATH=tests python -m drills.interoperability --nir-source nir-1.0.4
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from statistics import fmean
from typing import Any

from support.interoperability import (
    exports,
    flower_strategies,
    gradients,
    nir_files,
    nir_graphs,
    own_algorithms,
    own_neuron,
    snntorch_networks,
    spikingjelly_networks,
)
from support.interoperability.kind import NetworkKind, compare_outputs
from support.interoperability.snntorch_tutorials import TUTORIALS
from support.interoperability.spikingjelly_examples import EXAMPLES, MODELS
from support.places import data_folder
from support.results import finish, make_parser, must

from neurofed.revision import commit
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC

_LIMIT = 1e-5
_PACKAGES = ("nir", "onnxruntime", "snntorch", "spikingjelly")
Row = dict[str, Any]
_PARTS: Mapping[str, Callable[[bool], tuple[list[Row], list[Row]]]] = {
    "onnx": exports.measure_onnx,
    "nir": exports.measure_nir,
    "flower-strategies": flower_strategies.measure,
    "own-algorithms": own_algorithms.measure,
    "own-neuron": own_neuron.measure,
}
"""The parts that can be measured alone."""


def main() -> None:
    """Convert all networks."""
    parser = make_parser(__doc__)
    parser.add_argument("--nir-source", type=Path, help="unpacked source archive of nir; its tests are run")
    parser.add_argument("--update", choices=_PARTS, help="measure only this part again, in the results of --json")
    options = parser.parse_args()
    if options.update:
        if options.quick or not (options.json and options.json.is_file()):
            parser.error("--update needs --json with the results of a full run, and no --quick")
        _update_results(options.json, *_PARTS[options.update](False))
        return
    if options.nir_source and not (options.nir_source / "tests/test_ir.py").is_file():
        parser.error(f"{options.nir_source} has no tests/test_ir.py; unpack the source archive of nir there")
    most = 3 if options.quick else None
    counted = _rows("snnTorch's tutorials, rebuilt", TUTORIALS) + _rows(
        "SpikingJelly's examples, real", EXAMPLES[:most]
    )
    others = _rows("SpikingJelly's other models, real", MODELS[:most])
    others += _rows("written here", (*snntorch_networks.KINDS, *spikingjelly_networks.KINDS))
    paper = list(nir_graphs.paper_rows())
    graphs = list(nir_graphs.rows_of_tests(options.nir_source)) if options.nir_source else []
    cases = [(name, precision, False) for name in gradients.CASES for precision in gradients.LIMITS]
    cases += [(name, "fp16", True) for name in gradients.BLOCKS]
    layers: list[Row] = [
        {"layer": n, "precision": p, "rounded": r, **gradients.measure_errors(n, p, rounded=r)} for n, p, r in cases
    ]
    musts = [
        must("share of tutorials (rebuilt) and examples (real) with equal outputs", _equal(counted), ">=", 0.9),
        must("share of the NIR paper's networks (rebuilt) with equal spikes", _equal(paper), ">=", 1.0),
    ]
    if graphs:
        musts += _nir_musts(paper + graphs)
    for precision, limit in gradients.LIMITS.items():
        for block, what in ((False, "a layer"), (True, "a whole attention block")):
            of = [row for row in layers if (row["precision"], row["layer"] in gradients.BLOCKS) == (precision, block)]
            worst = max(row["gradient_error"] for row in of)
            musts.append(must(f"largest relative error of a gradient of {what}, {precision}", worst, "<=", limit))
    folder = data_folder() / "nir_paper"
    recorded = list(nir_files.compare_recordings(folder)) if folder.is_dir() else []
    same = _share([not row["different_spikes"] for row in recorded])
    musts.append(must("share of the NIR paper's recordings that its files give by default", same, ">=", 1.0))
    rows = counted + others + paper + recorded + graphs + layers
    for measure in _PARTS.values():
        more_rows, more_musts = measure(options.quick)
        rows, musts = rows + more_rows, musts + more_musts
    finish("interoperability", options, [0], rows, musts, packages=_PACKAGES)


def _update_results(file: Path, rows: Sequence[Row], musts: Sequence[Row]) -> None:
    """Replace some rows and targets. They get their own commit, because the file names that of the others."""
    results = json.loads(file.read_text())
    for table, key, entries in (("rows", "source", rows), ("must", "name", musts)):
        replaced = {entry[key] for entry in entries}
        kept = [entry for entry in results[table] if entry.get(key) not in replaced]
        results[table] = kept + [{**entry, "commit": commit()} for entry in entries]
        print(*entries, sep="\n")
    write_atomically(file, (json.dumps(results, indent=1) + "\n").encode(), PUBLIC)


def _rows(source: str, kinds: Sequence[NetworkKind]) -> list[Row]:
    rows = []
    for kind in kinds:
        try:
            found: Row = compare_outputs(kind)
        except (AttributeError, ValueError) as error:  # lava_mnist cannot be built without Lava
            found = {"difference": None, "refused": str(error).partition("\n")[0]}
        rows.append({"source": source, "library": kind.library, "network": kind.name, **found})
    return rows


def _share(flags: Sequence[bool]) -> float | None:
    return fmean(flags) if flags else None


def _equal(rows: Sequence[Row]) -> float | None:
    return _share([row["difference"] is not None and row["difference"] <= _LIMIT for row in rows])


def _nir_musts(rows: Sequence[Row]) -> list[Row]:
    """Many of NIR's tests only store a graph: its shapes do not fit, or it has no input. It is not `well_formed`."""
    named = _share([row["by_node"] for row in rows if row["refused"]])
    equal = _equal([row for row in rows if row["well_formed"]])
    return [
        must("share of the well-formed NIR graphs that are read with equal outputs", equal, ">=", 0.8),
        must("share of the refusals of NIR graphs that name the node", named, ">=", 1.0),
    ]


if __name__ == "__main__":
    main()
