"""Small private folders for each workload. Each of two classes is easy to tell from the other."""

import hashlib

import numpy as np
from PIL import Image

import support.events
from support.common import need

CLASSES = ("left", "right")


def write_image(path, label, rng, side=48):
    """Noise with a bright bar on one side, in a colour of its class."""
    pixels, half = rng.integers(0, 100, (side, side, 3), np.uint8), CLASSES.index(label)
    pixels[:, half * side // 2 : (half + 1) * side // 2, 2 * half] += 150
    Image.fromarray(pixels).save(path.with_suffix(".png"))


def write_image_pair(path, label, rng):
    """The same, and a darker image of a quarter of its size."""
    write_image(path.with_name(f"{path.name}_HR"), label, rng)
    with Image.open(path.with_name(f"{path.name}_HR.png")) as large:
        large.reduce(4).point(lambda level: level // 2).save(path.with_name(f"{path.name}_LR.png"))


def write_equal_pair(path, label, rng):
    """An image, and a darker one of the same size. Only `layout=PAIRS` makes them a pair."""
    write_image(path.with_name(f"{path.name}_HR"), label, rng)
    with Image.open(path.with_name(f"{path.name}_HR.png")) as large:
        large.point(lambda level: level // 2).save(path.with_name(f"{path.name}_LR.png"))


def _name_draw(rng):
    """Differs for each draw. Few scenes are possible, and a test file that equals a training file would be dropped."""
    return hashlib.sha256(str(rng.bit_generator.state).encode()).hexdigest()[:16]


def write_recording(path, label, rng):
    """Events of a bar that moves to one side."""
    start, way = int(rng.integers(32)), 2 * CLASSES.index(label) - 1
    events = [(1000 * t, (start + way * t) % 32, row, t % 2) for t in range(16) for row in range(6, 26, 2)]
    comment = f"% Draw {_name_draw(rng)}\n".encode()
    path.with_suffix(".dat").write_bytes(comment + support.events.dat(events, 32, 32))


def write_video(path, label, rng):
    """A square that moves to one side, in a lossless format."""
    av = need("av", "video")
    top, way = int(rng.integers(16)), 2 * CLASSES.index(label) - 1
    with av.open(str(path.with_suffix(".avi")), "w") as container:
        container.metadata["title"] = _name_draw(rng)
        stream = container.add_stream("ffv1", rate=10)
        stream.width = stream.height = 32
        for frame in range(8):
            pixels, left = np.full((32, 32, 3), 30, np.uint8), 12 + way * 2 * (frame - 4)
            pixels[top : top + 8, left : left + 8] = 230
            container.mux(stream.encode(av.VideoFrame.from_ndarray(pixels, format="rgb24")))
        container.mux(stream.encode())


WRITERS = {
    "image-classification": write_image,
    "super-resolution": write_image,
    "interpolation": write_image,
    "tclsta": write_recording,
    "video-captioning": write_video,
}


def write_folder(folder, write, train, test, seed=0):
    """A folder with so many training and held-out examples. Videos get captions."""
    rng, captions = np.random.default_rng(seed), ["file,caption"]
    for split, count in (("train", train), ("test", test)):
        for index in range(count):
            label = CLASSES[index % 2]
            (folder / split / label).mkdir(parents=True, exist_ok=True)
            write(folder / split / label / str(index), label, rng)
            captions.append(f"{split}/{label}/{index}.avi,a digit moves {label}")
    if write is write_video:
        (folder / "captions.csv").write_text("\n".join(captions) + "\n")


def exchange_classes(folder):
    """Give the folders of the two classes each other's names."""
    for old, new in (("left", "spare"), ("right", "left"), ("spare", "right")):
        (folder / old).rename(folder / new)


def write_parts(folder, write, sizes, *, test_data=False):
    """The folder of `--data NAME=FOLDER`: a worker for each number of examples, and the aggregator's test data."""
    for worker, size in enumerate(sizes):
        write_folder(folder / f"worker-{worker}", write, size, 2, seed=worker)
    if test_data:
        write_folder(folder / "test", write, 0, 4, seed=len(sizes))
    return folder
