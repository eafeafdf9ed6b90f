"""The workload `my-workload`. This package imports torch only inside functions, so that commands start quickly."""

import neurofed
from my_workload.data import load_test, load_train, read_small
from my_workload.model import create_model

WORKLOAD = neurofed.define_workload(
    create_model,
    clients=load_train,  # one Dataset is divided among the workers; a list has one for each worker
    test=load_test,
    read=read_small,  # for the workers' private images (--data), and for `neurofed predict`
    name="my-workload",
    summary="images by class: each worker's own folder (--data), or handwritten digits",
    # Defaults of the settings, which `--set workload.KEY=VALUE` changes
    rounds=8,
    lr=5e-3,
    steps=4,
)
