"""The connection to the aggregator: joining, tasks, and frozen files."""
