"""The accuracy of `resnet18` on a part of CIFAR-10, with this checkout and with version 0.8, whose last bits differ.

Five simulated workers share each 40th training image for two rounds. The last model is scored on each tenth test
image. With --quick, there is one seed and one round on fewer images, and this checkout takes the place of version 0.8.
"""

from __future__ import annotations

import json
import statistics
import tempfile
from functools import partial
from pathlib import Path

from support.results import Row, finish, must

from benchmarks.binary_resnet.runs import deal_images, unpack_cifar10
from benchmarks.binary_step.steps import RELEASE, start_with_code
from benchmarks.support.ledger import Ledger, make_parser
from benchmarks.support.versions import ROOT, unpack_commit

_PROGRAM = Path(__file__).with_name("scored_run.py")
_EARLIER, _TODAY = "version 0.8", "this version"


def train_and_score(source: Path, *arguments: object) -> Row:
    """Run `scored_run.py` with the code in `source`."""
    with start_with_code(source, _PROGRAM, list(map(str, arguments))) as process:
        output, _ = process.communicate()
    if process.returncode:
        raise RuntimeError(f"the run with the code in {source} has failed: its error is above")
    row: Row = json.loads(output.splitlines()[-1])
    return row


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    ledger = Ledger.open(options.keep)
    seeds, stride, rounds = ([0], 200, 1) if options.quick else ([0, 1, 2], 40, 2)
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        photos = unpack_cifar10(work)
        parts = deal_images(photos, stride)
        sources = {_EARLIER: ROOT if options.quick else unpack_commit(RELEASE, work), _TODAY: ROOT}
        for code, source in sources.items():
            arguments = photos.folder, parts, work / code, rounds, stride // 4, *seeds
            ledger.once({"variant": code}, partial(train_and_score, source, *arguments))
    rows = ledger.everything()
    earlier, today = (row["accuracies"] for row in rows)
    distance, spread = abs(statistics.mean(today) - statistics.mean(earlier)), max(earlier) - min(earlier)
    target = must("distance of the mean accuracies, within the range of version 0.8's seeds", distance, "<=", spread)
    finish("binary_step.accuracy", options, seeds, rows, [target])


if __name__ == "__main__":
    main()
