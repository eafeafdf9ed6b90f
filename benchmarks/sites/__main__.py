"""Scores at each site on MSR Action3D, and false alarms of exchanged classes on CIFAR-10. It takes 20 CPU minutes.

With --quick, digits stand in for both.
"""

from __future__ import annotations

from support.results import finish

from benchmarks.pretrained.federation import open_work_folder
from benchmarks.sites import false_alarms, gestures
from benchmarks.support.ledger import Ledger, make_parser


def main() -> None:
    """Measure both parts."""
    options = make_parser(__doc__).parse_args()
    ledger, seeds = Ledger.open(options.keep), (0,) if options.quick else (0, 1, 2)
    with open_work_folder(options.keep) as work:
        parts = [
            gestures.measure(ledger, work, options.quick),
            false_alarms.measure(ledger, work, seeds, options.quick),
        ]
    finish(
        "sites",
        options,
        seeds,
        [row for rows, _ in parts for row in rows],
        [one for _, musts in parts for one in musts],
    )


if __name__ == "__main__":
    main()
