"""`context.client` on local data is the number in a worker's name, also where worker-10 has the third partition."""

import pytest
import torch
from flwr.app import ConfigRecord, MessageType, RecordDict
from support import own_round
from torch import nn

import neurofed
from neurofed import flower
from neurofed.local_fleet import LocalData
from neurofed.options import spec
from neurofed.simulation.host import ClientHost
from neurofed.simulation.population import Client
from neurofed.transport.record_names import ARRAYS, CONFIG
from server.rounds.partition_ranges import number_partitions
from server.rounds.scheduling import GrowingPartitions
from worker.trainer import Trainer
from workloads import registry

pytestmark = pytest.mark.slow

WORKERS = 12
NAMES = sorted(f"worker-{number}" for number in range(WORKERS))


@pytest.fixture
def parts(tmp_path):
    for name in NAMES:
        (tmp_path / "parts" / name).mkdir(parents=True)
        (tmp_path / "parts" / name / "site.txt").write_text(name.removeprefix("worker-"))
    return tmp_path / "parts"


def define_workload(seen):
    """Its loop adds the client's number to `seen`, with the sites whose examples it has got."""

    def load(folder):
        inputs = torch.rand(12, 4, generator=torch.Generator().manual_seed(0))
        inputs[:, 0] = int((folder / "site.txt").read_text())
        labels = torch.arange(12) % 2
        return (inputs[:8], labels[:8]), (inputs[8:], labels[8:])

    def train(model, batches, optimizer, context):
        if context.round:
            seen.append((context.client, {int(site) for inputs, _ in batches for site in inputs[:, 0]}))
        own_round.train(model, batches, optimizer, context)

    return neurofed.define_workload(lambda: nn.Linear(4, 2), load=load, input_shape=(4,), train=train, classes=2)


def list_tasks(tree, config):
    """The configuration that each worker of a tree gets. A relay passes that of its own task on."""

    def count(branch):
        return sum(count(one) if one else 1 for one in branch.values())

    slots = GrowingPartitions()
    assigned = slots.assign(tree)
    ranges = number_partitions(slots, {name: count(below) for name, below in tree.items() if below}, config)
    for name, slot in assigned.items():
        task = config | ranges.describe(slot)
        yield from list_tasks(tree[name], task) if tree[name] else [(name, task)]


def test_workers_behind_relays_have_the_numbers_of_a_flat_run(parts, tmp_path):
    first, second, third = (dict.fromkeys(names) for names in (NAMES[:3], NAMES[3:7], NAMES[7:11]))
    tree = {"a": first, "b": {"x": second, "y": third}, NAMES[11]: None, "zlate": {"worker-12": None}}
    seen = []
    with registry.provide(define_workload(seen)):
        run = neurofed.run_spec("module", workers=3, rounds=1, strategy="tree", data="site")
        config = spec.to_run_config(run) | {"server-round": 1}
        model = flower.to_record(Trainer(config, spec.DEFAULT_CHIP).build_initial_shared())
        host = ClientHost(tmp_path / "run", data=LocalData("site", parts))
        for name, task in list(list_tasks(tree, config))[:WORKERS]:
            client = Client(int(name.removeprefix("worker-")), spec.DEFAULT_CHIP)
            host.do(client, RecordDict({ARRAYS: model, CONFIG: ConfigRecord(task)}), MessageType.TRAIN, 1)
    assert sorted(seen) == [(number, {number}) for number in range(WORKERS)]


def test_a_baseline_has_the_number_of_its_worker(parts, tmp_path):
    seen = []
    neurofed.run(define_workload(seen), data={"site": parts}, rounds=1, baselines=True, out=tmp_path, progress=False)
    alone = [(client, sites) for client, sites in seen[WORKERS:] if len(sites) == 1]
    assert len(alone) == 10
    assert all(sites == {client} for client, sites in alone)
