"""Rounds of sums: masked totals of the workers' statistics set a model, in round 0 and later."""
