"""The preset `clip` on photos of waste, and how closely CLIP in spikes follows its ReLU network.

Five workers share 1000 photos of TrashNet, and 400 others give the accuracy. The first seed has real processes and cold
caches; the others are simulated and share the features. The cosine is that of the embeddings of 48 training photos,
and the correlation is without their means. This takes three CPU minutes. With --quick, the images are digits and CLIP
is tiny and random.
"""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path

import torch
from support.results import finish, must
from support.tiny_clip import write_tiny_clip

from benchmarks.backbone_conversion import BATCH, correlate, read_images
from benchmarks.pretrained.federation import describe_run, open_work_folder, run_in_processes, simulate
from benchmarks.pretrained.photos import PhotoSet
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of
from neuro_engine.models import prepare_input, pretrained
from workloads.image_classification import WORKLOAD
from workloads.pretrained.backbone import compute_maps
from workloads.pretrained.settings import open_backbone

PRESET = "clip"


@torch.no_grad()
def compare_with_relu(name: str, data: str, size: int) -> Row:
    """The similarity of both networks' embeddings, and the CPU time of each for an image."""
    backbone, relu = open_backbone(WORKLOAD.settings(PRESET, {"backbone": name})), pretrained.load_relu_network(name)
    network, pool = backbone.network().eval(), relu.pool
    assert pool is not None
    ours, wanted, ours_s, relu_s = [], [], [], []
    for images in read_images(data, size).split(BATCH):
        start_s = time.process_time()
        ours.append(backbone.embed(compute_maps(network, backbone, images, last=True)[backbone.info.stages]))
        ours_s.append((middle_s := time.process_time()) - start_s)
        wanted.append(pool(relu(prepare_input(images, backbone.info.input))))
        relu_s.append(time.process_time() - middle_s)
    return {
        "cosine": float(torch.cosine_similarity(torch.cat(ours), torch.cat(wanted)).mean()),
        "correlation": correlate(torch.cat(ours), torch.cat(wanted)),
        "image_ms": 1e3 * min(ours_s) / BATCH,
        "relu_image_ms": 1e3 * min(relu_s) / BATCH,
    }


def _train(photos: PhotoSet, settings: dict[str, str], seed: int, work: Path) -> Row:
    run, parts = describe_run(PRESET, seed, settings), photos.split(seed)
    return {"accuracy": simulate(run, parts, work / "run").accuracy} if seed else run_in_processes(run, parts)


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__).parse_args()
    torch.set_num_threads(1)
    with open_work_folder(options.keep) as work:
        data, seeds, sizes = ("digits", [0], [32]) if options.quick else ("trashnet", [0, 1, 2], [128, 224])
        name = str(write_tiny_clip(work)) if options.quick else pretrained.CLIP_BACKBONE
        photos, ledger = PhotoSet.unpack(data, work), Ledger.open(options.keep)
        for seed in seeds:  # a split's hard links change the files' times, which would empty the caches
            photos.split(seed)
        for seed in seeds:
            train = partial(_train, photos, {"backbone": name, "size": str(sizes[0])}, seed, work)
            ledger.once({"variant": PRESET, "seed": seed}, train, needed=True)
        for size in sizes:
            compare = partial(compare_with_relu, name, data, size)
            ledger.once({"variant": "conversion", "size": size}, compare, needed=True)
    rows = ledger.rows
    targets = [
        must(f"{data}, accuracy", mean_of(rows, PRESET), ">=", 0.85),
        must("cosine to the ReLU network's embedding", min(row.get("cosine", 1.0) for row in rows), ">=", 0.95),
        must("worker's peak memory, MiB", max(row.get("worker_peak_mib", 0.0) for row in rows), "<=", 900.0),
    ]
    finish("clip", options, seeds, rows, targets)


if __name__ == "__main__":
    main()
