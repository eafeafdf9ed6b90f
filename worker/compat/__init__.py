"""What a worker's stored state of earlier versions needs. It is upgraded when it is loaded, so tasks know one format.

states     the arrays of a split history and of a replay memory, and the data name of a stored model
sums       the history of a worker's sums
contents   the digests of files over 1 MiB
listings   compares a folder, as it is read today, with what an earlier version has stored about it
"""
