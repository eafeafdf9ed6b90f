"""A study trains one run for each combination of some options. The commands and `neurofed.study` share this code.

A study consists of ordinary runs and a record of their options. Whole runs go to new interpreters, because a fork can
hang in a user's threads. These interpreters end with the study's process, so a killed study continues from the
checkpoints of its runs.
"""
