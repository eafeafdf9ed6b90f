"""Chooses the revision of the fleet protocol that a worker and the aggregator use."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from neurofed.errors import VersionMismatchError
from neurofed.options import spec
from neurofed.v1 import fleet_pb2
from neurofed.version import __version__

OLDEST_REVISION, NEWEST_REVISION = 2, 2
"""The revisions of fleet.proto that this version supports. If the meaning of a message changes, add a revision."""
NUMERICS = "numerics/0.1"
"""Workers and aggregators with the same value compute the same bits. Change it if a new version computes other bits."""
OWN_DATA = "own-data/1"
"""The aggregator supports runs on the workers' private data."""
ROUND_STATE = "round-state/1"
"""The worker continues from the state that a task names. `server.runs.outdated` lists what else came with this."""
CLASS_SCORES = "class-scores/1"
"""The worker reports the balanced accuracy of a classifier."""
FROZEN_FILES = "frozen-files/1"
"""The worker fetches the frozen files that a task names."""
MODEL_FOR_EACH_DATA = "model-for-each-data/1"
"""The worker keeps a model in use for each data name, and reports them in its heartbeats."""
FEATURE_PROGRESS = "feature-progress/1"
"""The worker's progress tells the computation of features from training."""
LATER_SUMS = "later-sums/1"
"""The worker takes part in sums on a trained model, and predicts with their detector."""
NOISY_SUMS = "noisy-sums/1"
"""The worker takes part in runs with `--privacy dp-examples`."""
VALIDATED_SUMS = "validated-sums/1"
"""The worker takes part in the validation step of a round of sums."""
MODEL_BASES = "model-bases/1"
"""The worker completes a part of a model from tensors that it has."""
INTEGER_UPSCALERS = "integer-upscalers/1"
"""The worker trains super-resolution with integer spikes, and reads pairs of images."""
BINARY_BLOCKS = "binary-blocks/1"
"""The worker trains the network `spiking_resnet18`."""
SIGNED_SPIKES = "signed-spikes/1"
"""The worker trains the converted Real-ESRGAN."""
TRAINED_SUMS = "trained-sums/1"
"""The worker can leave out the sums that training does not change."""
PLAIN_RECIPE = "plain-recipe/1"
"""The worker fine-tunes on images with `recipe=plain`."""
PRESET_VALUES = "preset-values/1"
"""Each task states the values of its preset, and the worker follows them."""
COUNTS_RESNET = "counts-resnet/1"
"""The worker trains `spiking_resnet18` on integer spikes."""
LOOSE_CLIPS = "loose-clips/1"
"""The worker trains the video preset `loose`. A relay opens a repeated step only with all workers of the first."""
LOOSE_SPANS = "loose-spans/1"
"""The worker knows the setting `span_s`."""
XCLIP = "xclip/1"
"""The worker runs X-CLIP as the setting `frozen_backbone`."""
PARTITION_SIZES = "partition-sizes/1"
"""The worker gives a Dirichlet partition its least size."""
LAST_SUMS = "last-sums/1"
"""The worker knows the setting `last_sums`."""
MEASURED_NORMS = "measured-norms/1"
"""The worker knows the setting `measure_norms`."""
STATED_RULES = "stated-rules/1"
"""Each task on private data states the reading rules of its run, and the worker follows them."""
LOCAL_TEXTS = "local-texts/1"
"""The worker keeps the text settings of a plug-in's preset, with any Python."""
SMALL_CHUNKS = "small-chunks/1"
"""The worker receives and sends chunks of the size that the aggregator chooses for its link."""
SCORE_DIFFERENCE = "score-difference/1"
"""The worker's score distillation is the difference of two scores."""
FUSION_RATE = "fusion-rate/1"
"""The worker trains the fusion weights of TCLSTA at their own learning rate."""
TEXT_PAGES = "text-pages/1"
"""The worker has the preset `text` of super-resolution, and generates its pages."""
MOVEMENT_GAIN = "movement-gain/1"
"""The worker knows the setting `movement_gain`."""
CAPABILITIES = frozenset(
    {NUMERICS, OWN_DATA, ROUND_STATE, CLASS_SCORES, FROZEN_FILES, *(f"codec/{name}" for name in spec.CODECS)}
    | {FEATURE_PROGRESS, LATER_SUMS, MODEL_FOR_EACH_DATA, NOISY_SUMS, VALIDATED_SUMS, MODEL_BASES}
    | {INTEGER_UPSCALERS, BINARY_BLOCKS, SIGNED_SPIKES, TRAINED_SUMS, PLAIN_RECIPE, PRESET_VALUES, COUNTS_RESNET}
    | {STATED_RULES, LOOSE_CLIPS, LOOSE_SPANS, PARTITION_SIZES, XCLIP}
    | {SCORE_DIFFERENCE, FUSION_RATE, TEXT_PAGES, MOVEMENT_GAIN}
    | {LAST_SUMS, MEASURED_NORMS, LOCAL_TEXTS, SMALL_CHUNKS}
)
REQUIRED = frozenset({NUMERICS})
_MAX_CHARS = 40


@dataclass(frozen=True, slots=True)
class ProtocolAgreement:
    """The newest protocol revision that both sides support, and the capabilities that both have."""

    protocol: int
    capabilities: tuple[str, ...]


def negotiate(request: fleet_pb2.JoinRequest) -> ProtocolAgreement:
    """Choose, as the aggregator, the protocol and the capabilities for a worker.

    Raises:
        VersionMismatchError: if there is no common protocol, or the worker lacks a required capability. The text names
            the versions of both sides.
    """
    newest, oldest = request.newest_protocol, request.oldest_protocol or request.newest_protocol
    common = min(newest, NEWEST_REVISION)
    if not max(oldest, OLDEST_REVISION) <= common:
        raise _create_mismatch_error(
            request,
            f"protocol {_format_range(OLDEST_REVISION, NEWEST_REVISION)}",
            f"protocol {_format_range(oldest, newest)}",
        )
    capabilities = CAPABILITIES.intersection(request.capabilities)
    if missing := sorted(REQUIRED - capabilities):
        raise _create_mismatch_error(request, f"capability {missing[0]}", _format_names(request.capabilities))
    return ProtocolAgreement(common, tuple(sorted(capabilities)))


def check(response: fleet_pb2.JoinResponse) -> None:
    """Check, as a worker, the protocol that the aggregator chose.

    Raises:
        VersionMismatchError: if this version does not support it.
    """
    if not OLDEST_REVISION <= response.protocol <= NEWEST_REVISION:
        raise VersionMismatchError(
            f"the aggregator (neurofed {response.version[:_MAX_CHARS]!r}) chose protocol {response.protocol}, but this "
            f"worker (neurofed {__version__}) supports {_format_range(OLDEST_REVISION, NEWEST_REVISION)}: "
            "install the same version"
        )


def _create_mismatch_error(request: fleet_pb2.JoinRequest, needed: str, offered: str) -> VersionMismatchError:
    return VersionMismatchError(
        f"the aggregator (neurofed {__version__}) needs {needed}, but the worker (neurofed "
        f"{request.version[:_MAX_CHARS]!r}) has {offered}: install version {__version__} on the worker, or update "
        "the aggregator"
    )


def _format_range(oldest: int, newest: int) -> str:
    return str(newest) if oldest == newest else f"{oldest} to {newest}"


def _format_names(names: Iterable[str]) -> str:
    return (", ".join(name[:_MAX_CHARS] for name in sorted(names)[:8]) or "none") + " only"
