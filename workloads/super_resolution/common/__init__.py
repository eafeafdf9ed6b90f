"""What all families share: their base task, the enlarging of files, and the shipped weights."""
