"""Data for all workloads: readers of files, transforms, generated data, and the workers' private folders."""
