"""Writes `benchmarks/report.md` and the README's table."""

from benchmarks.report.writer import main

if __name__ == "__main__":
    main()
