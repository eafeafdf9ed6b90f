"""Data that every machine can generate: moving digits and dead leaves."""
