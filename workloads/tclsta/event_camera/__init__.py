"""The preset `events`: one small network of binary spikes for event recordings."""
