"""Parts that several benchmarks use. Every other module or package of `benchmarks`, except `report`, is a benchmark."""
