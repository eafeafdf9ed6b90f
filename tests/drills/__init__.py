"""Long checks that pass or fail. `make drills` runs them all, and `neurofed bench NAME` prints the figures of one."""
