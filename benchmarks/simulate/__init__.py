"""The benchmark `simulate` and its parts."""
