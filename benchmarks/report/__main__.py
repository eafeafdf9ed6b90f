"""Writes `benchmarks/report.md`, the README's tables and a page with charts."""

from benchmarks.report.writer import main

if __name__ == "__main__":
    main()
