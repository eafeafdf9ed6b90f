"""The networks with integer spikes beside those with single spikes: quality, CPU time, memory and modelled energy.

Quality is measured as in `pictures.shipped`. The fast networks were trained once; the seeds are those of the noise.
Neither Set5 nor the last 50 photos of BSD200 chose anything of them.

The integer kernel rounds the weights for Winograd's F(4x4, 3x3). Its loss is measured against the same network on the
float engines, with the stored weights in float32.

`benchmarks.inference` times IMDN on images of one tile. Here it is cut into tiles with margins, while its peer gets
the whole image. The peer is its source in ONNX Runtime, quantised by `onnx_peers.py`.

python -m benchmarks.pictures.integer [--picture FILE] [--quick] [--json FILE] [--keep FILE]
"""

from __future__ import annotations

import statistics
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import torch
from support import esrgan_source, imdn_source
from support.places import data_folder
from support.results import finish, must
from torch.nn.modules.module import register_module_forward_hook

from benchmarks.pictures import shipped
from benchmarks.pictures.shipped import DEGRADATIONS, NOISY_JPEG, measure_quality
from benchmarks.support.ledger import Ledger, Row, make_parser, mean_of, summarise
from benchmarks.support.snn import timing
from neuro_engine.chip import Chip
from workloads.prediction.chip_cost import prediction_cost
from workloads.prediction.counted_network import CountedNetwork
from workloads.readers.images import read_image
from workloads.super_resolution.common.inference import Enlarger, PixelEnlarger
from workloads.super_resolution.common.pretrained import FAST_NETWORKS, STUDENTS
from workloads.super_resolution.loading import load_network
from workloads.super_resolution.photos.images import Image, generate_leaves, iter_folder_recursively
from workloads.super_resolution.photos.resize import shrink

_CHIPS = ("core20_28nm", "core32_28nm")
_ENERGY_PHOTOS = 5
_MAX_ROUNDING_LOSS_DB = 0.02
_COMMAND = "upscale of one megapixel"


def time_command(photos: Sequence[Image], side: int, rounds: int, folder: Path) -> Row:
    """The median of the whole command, from a JPEG to a PNG file."""
    shipped.run_upscale(shipped.write_mosaic(folder / "tiny.jpg", photos, (8, 8)))  # it compiles modules and kernels
    large = shipped.write_mosaic(folder / "large.jpg", photos, (side, side))
    times_s, peaks_mb = zip(*(shipped.run_upscale(large) for _ in range(rounds)), strict=True)
    return {"ours_s": statistics.median(times_s), "peak_mb": max(peaks_mb)}


def time_imdn(weights: Path, photos: Sequence[Image], size: tuple[int, int], rounds: int, folder: Path) -> Row:
    """Medians for one image. The faster of ONNX Runtime's two formats for int8 counts."""
    from benchmarks.support.onnx_peers import open_peers

    low = read_image(shipped.write_mosaic(folder / "timed.jpg", photos, size))
    peers = open_peers(imdn_source.SourceImdn(weights), [_to_source_input(low).contiguous()], folder)
    del peers["float32"]
    ours = partial(load_network(str(weights)).build_enlarger(), low)
    timings = timing.time_in_turns({"ours": ours, **peers}, rounds=rounds, passes=1)
    medians_s = {name: statistics.median(timed.cpu_s) for name, timed in timings.items()}
    best = min(peers, key=medians_s.__getitem__)
    speedup = timing.ratio(timings[best], timings["ours"])
    return {"ours_s": medians_s["ours"], "peer_s": medians_s[best], "speedup": speedup}


def measure_rounding(enlarger: Enlarger, photos: Sequence[Image]) -> Row:
    """`measure_quality` on clean photos, and the PSNR that the integer kernel loses against the float engines."""
    row = measure_quality(enlarger, photos, "clean", 0)
    with register_module_forward_hook(lambda *_: None):  # with a hook, the layers run one by one on the float engines
        float_db = measure_quality(enlarger, photos, "clean", 0)["psnr_db"]
    return row | {"rounding_loss_db": float_db - row["psnr_db"]}


def _to_source_input(low: Image) -> torch.Tensor:
    return torch.tensor(low).movedim(2, 0)[None] / 255


def model_energy(name: str, photos: Sequence[Image]) -> Row:
    """Millijoules of a prediction for each megapixel written. The host's filters are not in them."""
    network = load_network(name)
    enlarger = network.build_enlarger()
    row = dict.fromkeys((f"{chip}_mj" for chip in _CHIPS), 0.0)
    for photo in photos:
        result, trace = CountedNetwork(network).run(lambda _, low: enlarger(low), shrink(photo, enlarger.scale))
        megapixels = result[..., 0].size / 1e6
        for chip in _CHIPS:
            row[f"{chip}_mj"] += 1e3 * prediction_cost(trace, Chip.load(chip)).energy_j / megapixels / len(photos)
    return row


def measure_networks(
    ledger: Ledger, weights: Path, esrgan: Path, set5: Sequence[Image], photos: Sequence[Image], seeds: Sequence[int]
) -> None:
    """Add the rows of quality and energy. `weights` are those of IMDN."""
    names = {"fast x4": FAST_NETWORKS[4], "fast x2": FAST_NETWORKS[2], "IMDN": str(weights)}
    noisy = [kind for kind in DEGRADATIONS if kind != "clean"]
    degradations = {"fast x4": noisy, "fast x2": noisy, "IMDN": [NOISY_JPEG]}
    for title, name in (names | {"Real-ESRGAN": str(esrgan)}).items():
        enlarger = load_network(name).build_enlarger()
        for data, images in (("Set5", set5), ("BSD", photos)):
            ledger.once({"variant": f"{title}, {data}, clean", "seed": 0}, partial(measure_rounding, enlarger, images))
        for kind in degradations.get(title, ()):
            for seed in seeds if (title, kind) == ("fast x4", NOISY_JPEG) else seeds[:1]:
                measure = partial(measure_quality, enlarger, photos, kind, seed)
                ledger.once({"variant": f"{title}, BSD, {kind}", "seed": seed}, measure)
    source = imdn_source.SourceImdn(weights)
    whole = PixelEnlarger(lambda low: 255 * source(_to_source_input(low))[0].movedim(0, 2).numpy(), 4, 4096, 0)
    key = {"variant": "IMDN without spikes, Set5, clean", "seed": 0}
    ledger.once(key, partial(measure_quality, whole, set5, "clean", 0))
    for title, name in (names | {name: name for name in STUDENTS.values()}).items():
        ledger.once({"variant": title, "seed": 0}, partial(model_energy, name, photos[:_ENERGY_PHOTOS]))


def check_targets(rows: Sequence[Row]) -> list[Row]:
    """The targets."""
    mean = partial(mean_of, rows)
    timed = [row for row in rows if "int8" in row["variant"]]
    rounding_loss_db = max(row["rounding_loss_db"] for row in rows if "rounding_loss_db" in row)
    return [
        must("fast network, Set5 x4, dB", mean("fast x4, Set5, clean", "psnr_db"), ">=", 30.95),
        must("its gain on noisy JPEGs over bicubic, dB", mean(f"fast x4, BSD, {NOISY_JPEG}", "gain_db"), ">=", 0.32),
        must(f"{_COMMAND}: peak memory, MB", mean(_COMMAND, "peak_mb"), "<=", 500),
        must("largest loss of the integer kernel, dB", rounding_loss_db, "<=", _MAX_ROUNDING_LOSS_DB),
        *(must(f"{row['variant']}: speed", row["speedup"], ">=", 1) for row in timed),
    ]


def main() -> None:
    """Run the benchmark."""
    options = make_parser(__doc__)
    options.add_argument("--picture", type=Path, help="write the picture of the manual to this file")
    given = options.parse_args()
    torch.set_num_threads(1)
    ledger = Ledger.open(given.keep)
    seeds: Sequence[int]
    if given.quick:
        set5 = photos = [generate_leaves(0, 0, 64)]
        seeds, side, size = shipped.SEEDS[:1], 32, (32, 32)
    else:
        set5 = list(iter_folder_recursively(data_folder() / "sr" / "Set5"))
        photos = shipped.read_held_out_photos()
        seeds, side, size = shipped.SEEDS, 1000, (640, 480)
    with tempfile.TemporaryDirectory() as work:
        # This comes first, because the peak memory of a child is at least that of its parent.
        ledger.once({"variant": _COMMAND, "seed": 0}, partial(time_command, photos, side, len(seeds), Path(work)))
        weights = imdn_source.find_weights(Path(work), quick=given.quick)
        key = {"variant": f"IMDN on {size[0]}x{size[1]} pixels, beside int8", "seed": 0}
        ledger.once(key, partial(time_imdn, weights, photos, size, len(seeds), Path(work)))
        esrgan = esrgan_source.find_weights(Path(work), quick=given.quick)
        measure_networks(ledger, weights, esrgan, set5, photos, seeds)
    if given.picture:
        shipped.write_picture(given.picture, load_network(FAST_NETWORKS[4]).build_enlarger())
    rows = ledger.everything()
    finish("pictures.integer", given, seeds, summarise(rows), check_targets(rows), ["onnxruntime"])


if __name__ == "__main__":
    main()
