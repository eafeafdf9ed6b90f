"""A node's copy of a folder reads like the driver's, and each piece travels once."""

import pytest

from neurofed.errors import RunFailedError
from neurofed.simulation.on_ray import parcels
from neurofed.simulation.on_ray.parcels import MissingPiece, Parcel, ParcelStore
from workloads.data.private.walk import walk_folder


@pytest.fixture
def data(tmp_path, monkeypatch):
    monkeypatch.setattr(parcels, "PIECE_BYTES", 3000)
    site = tmp_path / "driver/site"
    for name, content in {
        "cat/a.png": b"a",
        "cat/b.png": bytes(range(256)) * 30,
        ".options": b"",
        "../dogs/c.png": b"c",
    }.items():
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).write_bytes(content)
    (site / "../secret.txt").write_text("beside the data")
    (site / "empty").mkdir()
    for name, target in {"dog": "../dogs", "cat/again": "../empty", "cat/up": "../..", "cat/d.png": "a.png"}.items():
        (site / name).symlink_to(target)
    (link := tmp_path / "driver/worker-0").symlink_to("site")
    return link


@pytest.fixture
def node(tmp_path):
    (tmp_path / "node").mkdir()
    return tmp_path / "node"


def describe_tree(folder):
    """Each file system lists the subfolders in an order of its own."""
    tree = walk_folder(folder)
    for names in tree.subfolders.values():
        names.sort()
    return tree


def deliver(pieces, label, stores):
    """The processes of a node ask in turn. Returns the pieces that were sent."""
    sent = []
    while isinstance(found := stores[len(sent) % len(stores)].find(label), MissingPiece):
        stores[len(sent) % len(stores)].add(found, pieces[found.number])
        sent.append(found.number)
    return sent


def test_a_copy_has_the_files_and_links_of_the_folder_and_nothing_beside_it(data, node, tmp_path):
    parcel, tree = Parcel(data), describe_tree(data)
    contents = {name: (data / name).read_bytes() for name in (*tree.files, ".options")}
    pieces = [parcel.read_piece(number) for number in range(parcel.label.pieces)]
    assert max(sum(len(content) for _, content in piece) for piece in pieces) == 3000
    (tmp_path / "driver").rename(tmp_path / "elsewhere")
    stores = [ParcelStore(node), ParcelStore(node)]
    assert deliver(pieces, parcel.label, stores) == list(range(len(pieces)))
    copy = stores[0].find(parcel.label)
    assert (copy.name, copy.is_relative_to(node), describe_tree(copy)) == ("worker-0", True, tree)
    assert {name: (copy / name).read_bytes() for name in contents} == contents
    assert not list(node.rglob("secret.txt"))


def test_a_node_reads_the_same_folder_in_place_but_not_another_one_of_that_name(data, node):
    label = Parcel(data).label
    assert ParcelStore(node).find(label) == data
    (data / "dog/d.png").write_bytes(b"d")
    assert ParcelStore(node).find(label) == MissingPiece(label.digest, 0)


def test_a_file_that_shrinks_is_not_sent_in_part(data):
    parcel = Parcel(data / "cat/b.png")
    (data / "cat/b.png").write_bytes(b"b")
    with pytest.raises(RunFailedError, match=r"b\.png has changed"):
        parcel.read_piece(0)
