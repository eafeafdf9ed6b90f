"""Writes the tables into the manual, and prints the pages that have changed."""

from __future__ import annotations

from benchmarks.report.manual_tables.pages import render_stale_pages
from neurofed.storage.files import write_atomically
from neurofed.storage.modes import PUBLIC

if __name__ == "__main__":
    for page, text in render_stale_pages().items():
        write_atomically(page, text.encode(), PUBLIC)
        print(page)
