"""The stored models of a run: where the first comes from, their lineage, and the way back to an older one."""
