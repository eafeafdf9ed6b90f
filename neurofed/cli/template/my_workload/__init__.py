"""The workload `my-workload`. This package imports torch only inside functions, so that commands start quickly."""

import neurofed
from my_workload.data import load_site, load_test, load_train, read_small
from my_workload.model import create_model

WORKLOAD = neurofed.define_workload(
    create_model,
    load=load_site,  # each worker makes a Dataset of its own folder (--data)
    classes=10,  # their number, or their names
    # Public data, for runs without --data. If you have none, replace both lines by input_shape=(1, 16, 16)
    clients=load_train,
    test=load_test,
    read=read_small,  # for `neurofed predict`
    name="my-workload",
    summary="each worker's own file data.npz (--data), or handwritten digits",
    # For your own algorithm, add train=, local= or strategy=: see help(neurofed.define_workload)
    # Defaults of the settings, which `--set workload.KEY=VALUE` changes
    rounds=8,
    lr=5e-3,
    steps=4,
)
