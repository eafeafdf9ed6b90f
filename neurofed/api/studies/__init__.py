"""A study trains one run for each combination of some options. The commands and `neurofed.study` share this code."""
