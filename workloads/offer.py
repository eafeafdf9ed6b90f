"""Describes a folder of private data as the offer from which a workload is chosen."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from neurofed.v1.fleet_pb2 import DataOffer, HeldOut, LabelKind
from workloads.data.private.caption_table import has_caption_table
from workloads.data.private.content import FolderContent
from workloads.data.private.held_out import spare_units
from workloads.data.private.listing import Listing
from workloads.own_data import FolderSummary


def create_offer_of_all_kinds(data_name: str, folder: Path, content: FolderContent) -> DataOffer:
    """The full offer of the first kind in a folder, with the others. A single folder of stray files is not offered."""
    main, *others = map(content.summarize, content.listings)
    offer = create_offer(data_name, folder, main)
    for other in others:
        is_stray = len(other.classes) == 1 and len(main.classes) > 1 and other.classes[0] not in main.classes
        if other.examples and not is_stray:
            offer.others.append(create_offer(data_name, folder, other))
    for part in (offer, *offer.others):
        part.held_out = _find_held_out(content.listings[part.kind])
        part.class_examples.update(Counter(one.label for one in content.listings[part.kind].examples if one.label))
    return offer


def _find_held_out(listing: Listing) -> HeldOut.ValueType:
    examples = listing.hold_out_validation().balance().examples
    if any(example.held_out for example in examples):
        return HeldOut.HELD_OUT_ALWAYS
    if not listing.divided and any(example.held_out for example in spare_units(examples)):
        return HeldOut.HELD_OUT_ON_REQUEST
    return HeldOut.HELD_OUT_NONE


def create_offer(data_name: str, folder: Path, summary: FolderSummary) -> DataOffer:
    """The full offer. A worker removes what its owner does not disclose."""
    if summary.kind == "clips" and has_caption_table(folder, has_classes=len(summary.classes) > 1):
        labels = LabelKind.LABEL_KIND_CAPTIONS
    elif summary.classes:
        labels = LabelKind.LABEL_KIND_CLASSES
    else:
        labels = LabelKind.LABEL_KIND_NONE
    return DataOffer(
        name=data_name, kind=summary.kind, examples=summary.examples, classes=summary.classes, labels=labels
    )
