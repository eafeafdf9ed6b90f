"""The benchmark `snn_libraries` and its parts."""
