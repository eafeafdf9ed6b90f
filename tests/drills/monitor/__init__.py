"""The benchmark `monitor` and its parts."""
