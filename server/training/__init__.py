"""The steps before the rounds of a run. `server.training_app` calls them.

services      what the app needs from its process
preparation   what follows from the run's options alone: its task, network and data
start         a run without a checkpoint: round 0 and the plan
resume        a run with a checkpoint
federation    what both need once they have a model: the workers' side, and the loop with its stages
strategy      the strategy with the run's aggregation rule, privacy and codec
"""
