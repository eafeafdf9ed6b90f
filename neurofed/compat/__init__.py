"""What files of earlier versions do not say themselves. They get it once, when they are loaded.

versions    compares the version in a file with others
presets     the values that presets had, for the runs and model files that do not have them all
events      the sums and the plan of a log that has no events for them

`server.compat` upgrades checkpoints and plans, and `worker.compat` a worker's state.
"""
