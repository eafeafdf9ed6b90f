"""The benchmark `round_overhead` and its parts."""
