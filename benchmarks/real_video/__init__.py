"""The video workloads on real clips."""
