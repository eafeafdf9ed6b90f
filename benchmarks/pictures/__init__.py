"""Benchmarks of super-resolution and interpolation on photos.

A long part is a module with its own `main`, whose results have the name `pictures.PART`:

python -m benchmarks.pictures.PART --json benchmarks/records/pictures.PART.json
"""
