"""The benchmark `chaos` and its parts."""
