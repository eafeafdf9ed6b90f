"""What files of earlier versions do not say themselves. They get it once, when they are loaded.

versions    compares the version in a file with others
presets     the values that presets had, for the runs and model files that do not have them all

`server.compat` upgrades checkpoints and plans.
"""
