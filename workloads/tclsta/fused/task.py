"""The task of the setting `frozen_backbone`: the motion stream trains, and sums add the frozen streams."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor

from neuro_engine.layers import Readout
from neuro_engine.trace import Trace
from workloads.base import Batch
from workloads.data.dataset import Dataset, Labelled, Splits
from workloads.own_data import Array, OwnData
from workloads.prediction import FileInput, TensorInput, WindowInput
from workloads.pretrained.backbone import trace_network
from workloads.pretrained.features import FeatureDataset
from workloads.pretrained.statistics import RidgeHead, Sums
from workloads.pretrained.xclip import is_xclip
from workloads.progress import Progress
from workloads.readers.clips.joint import JointReader
from workloads.readers.clips.views import LEVELS
from workloads.readers.exported.inputs import VideoInput
from workloads.readers.motion.change import FRAME_FORMAT
from workloads.readers.videos import VideoWindow
from workloads.samples import png
from workloads.task import SumsMethod, ValidationQuery
from workloads.tclsta.data.video_files import load_video_files
from workloads.tclsta.fine_tuned.model import MotionClassifier
from workloads.tclsta.fine_tuned.task import MotionTask
from workloads.tclsta.fused.clips import create_reader
from workloads.tclsta.fused.frozen_streams import FrozenStreams, create_streams
from workloads.tclsta.fused.model import FusedClassifier, FusedNetwork
from workloads.tclsta.fused.stream_weights import LOSS_SUMS_SIZE, discount_motion, fit_stream_weights, sum_losses
from workloads.tclsta.pretrained.fusion import Session, fit_fusion
from workloads.tclsta.settings import Settings


class FusedTask(MotionTask):
    """An example is a vector of bytes: the summaries of the frozen streams, followed by the views."""

    def __init__(self, settings: Settings, seed: int) -> None:
        self._streams = create_streams(settings)
        self._joint_reader = create_reader(settings)
        super().__init__(settings, seed)

    @property
    def _summary_sizes(self) -> list[int]:
        return list(self._streams.summary_sizes.values())

    def datasets(self, own: OwnData | None) -> Splits[Labelled]:
        clips = load_video_files(self.settings, own, self._joint_reader)
        self._train = summarise_clips(clips.train, self._joint_reader, self._streams)
        test = summarise_clips(clips.test, self._joint_reader, self._streams)
        return replace(clips, train=self._train, test=test)

    def select_views(self, clip: Array) -> Array:
        return clip[sum(self._summary_sizes) :].reshape(-1, *self.reader.shape)

    def _select_summaries(self, clips: Sequence[Array]) -> Tensor:
        return torch.from_numpy(np.stack([clip[: sum(self._summary_sizes)] for clip in clips])) / LEVELS

    def collate(self, examples: Sequence[Labelled], rng: np.random.Generator | None = None) -> Batch:
        batch = super().collate(examples, rng)
        summaries = self._select_summaries([clip for clip, _ in examples])
        return Batch(torch.cat([batch.inputs, summaries[None]], 2), batch.targets)

    def create_model(self) -> FusedClassifier:
        """The motion stream, and linear heads that are 0."""
        return FusedClassifier(self.backbone, self._streams.summary_sizes, self.settings, self.classes)

    def head_names(self, model: MotionClassifier) -> list[str]:
        return [*super().head_names(model), "linear.weight", "linear.shares"]

    def evaluate(self, model: MotionClassifier) -> dict[str, float]:
        """The scores of `MotionTask`, and the host's work in the frozen streams."""
        if scores := super().evaluate(model):
            scores.update(self._streams.count_host_work())
        return scores

    def trace_clips(self, indices: Sequence[int]) -> Trace | None:
        """Each clip also passes the frozen backbone once."""
        trace = super().trace_clips(indices)
        if trace is not None and (network := self._streams.network):
            for index in indices:
                if counts := self._train.read_counts(index, partial(trace_network, network)):
                    counts.steps = counts.samples = 0  # the motion stream has counted the clip
                    trace += counts
        return trace

    # -- the rounds of sums: those of the motion stream, followed by those of the linear heads

    def sums(self) -> SumsMethod[MotionClassifier] | None:
        if (method := super().sums()) is None:
            return None
        motion = replace(
            method, list_sizes=super().sum_sizes, compute=super().compute_sums, apply_totals=super().apply_totals
        )
        return replace(method, trained_part=motion)

    def sum_sizes(self, model: MotionClassifier) -> Sequence[int]:
        sizes = zip(super().sum_sizes(model), _as_fused(model).linear.sum_sizes, strict=True)
        return [motion + frozen for motion, frozen in sizes]

    def compute_sums(
        self, model: MotionClassifier, step: int, partition: int, partitions: int, report: Progress
    ) -> Sums:
        motion = super().compute_sums(model, step, partition, partitions, report)
        sessions = []
        for members in self.list_sessions(partition, partitions):
            if examples := self._train.read(members):
                sessions.append(self._describe_session([clip for clip, _ in examples], examples[0][1]))
        return np.append(motion, _as_fused(model).linear.compute_sums(step, sessions))

    def _describe_session(self, clips: Sequence[Array], label: int) -> Session:
        return self._select_summaries(clips).split(self._summary_sizes, 1), torch.full((len(clips),), label)

    def apply_totals(self, model: MotionClassifier, step: int, totals: Sums) -> None:
        fused = _as_fused(model)
        motion, frozen = np.split(totals, [model.statistics.sum_sizes[step]])
        super().apply_totals(model, step, motion)
        if (products := fused.linear.apply_totals(step, frozen)) is not None:
            fused.head_weights.copy_(fit_fusion(products, "global")[:1])

    @torch.no_grad()
    def create_query(self, model: MotionClassifier, totals: Sums) -> ValidationQuery | None:
        """Round 0 learns the weights of the streams. They stay, because trained stages know all training clips.

        Only a ridge regression can leave clips out exactly. The discriminant's logits are nearly a linear function of
        its scores, so the workers get both the regression and that function.
        """
        if self.is_trained(model):
            return super().create_query(model, totals)
        moments = totals[: model.statistics.sum_sizes[0]]
        ridge = cast(RidgeHead, model.statistics.apply_totals(0, moments, tune_ridge=False))
        readout = cast(Readout, model.layers["readout"])
        mixing = readout.weight.cpu() @ torch.linalg.pinv(ridge.weight, rtol=1e-4)
        tensors = {"weight": ridge.weight, "shares": ridge.bias, "mixing": mixing, "bias": readout.bias}

        def set_weights(sums: Sums) -> None:
            weights = fit_stream_weights(sums)
            if is_xclip(self.settings.frozen_backbone):
                class_clips = model.statistics.count_classes(moments) // (1 + self._copies)
                weights = discount_motion(weights, class_clips)
            _as_fused(model).stream_weights.copy_(weights)

        arrays = {name: tensor.detach().cpu().contiguous().numpy() for name, tensor in tensors.items()}
        return ValidationQuery(arrays, LOSS_SUMS_SIZE, set_weights)

    @torch.no_grad()
    def answer_query(
        self, model: MotionClassifier, arrays: Mapping[str, Any], partition: int, partitions: int, report: Progress
    ) -> Sums:
        if not arrays:
            return super().answer_query(model, arrays, partition, partitions, report)
        fused = _as_fused(model)
        weight, shares, mixing, bias = (torch.tensor(arrays[name]) for name in ("weight", "shares", "mixing", "bias"))
        targets = torch.eye(len(shares)) - shares
        sessions = []
        groups = []
        residuals = []
        for label, clips, features in self.read_sessions(model, partition, partitions, report):
            sessions.append(self._describe_session(clips, label))
            for part in features.split(len(clips) if fused.linear.can_leave_out(label, len(clips)) else 1):
                groups.append(part.flatten(0, 1))
                residuals.append(targets[label] - model.statistics(groups[-1]).cpu() @ weight.T)
        if not sessions:
            return np.zeros(LOSS_SUMS_SIZE, np.int64)
        frozen_scores, labels, _ = fused.linear.leave_sessions_out(sessions)
        errors, _ = model.statistics.leave_groups_out(groups, residuals)
        motion_scores = targets[labels] - errors.view(len(labels), -1, len(shares))[:, 0]
        return sum_losses(motion_scores @ mixing.T + bias, fused.compute_frozen_logits(frozen_scores), labels)

    # -- a trained model

    def file_input(self) -> FileInput:
        in_colour = self._joint_reader.frames.frame_format
        windows = WindowInput(FRAME_FORMAT, self._read_window, finds_actions=True, other_frames=(in_colour,))
        return replace(
            super().file_input(),
            read=windows.read_file,
            attention=lambda network, x: png(self.draw_view(network.trained, network.split_input(x)[0])),
            # Streams of its own, because a prediction counts the work of their layers
            complete=partial(FusedNetwork, create_streams(self.settings), self._joint_reader.frames.length),
            classify=FusedNetwork.classify,
            tensor=self._describe_tensor(),
            windows=windows,
        )

    def _describe_tensor(self) -> TensorInput:
        reader, size = self._joint_reader, self._joint_reader.frames.length

        def encode(clips: Tensor) -> Tensor:
            return torch.cat([self.encode_clips(clips[:, size:]), clips[None, :, :size].float()], 2)

        return TensorInput(
            "clip",
            (size + math.prod(reader.changes.shape),),
            f"(1, bytes): the frames of {reader!r}, followed by one to three views",
            "uint8",
            encode,
            reader=VideoInput(reader),
            free_axis="bytes",
            batched=False,
            tolerance=self._streams.tolerance,
        )

    def _read_window(self, window: VideoWindow) -> Tensor:
        frames, views = self._joint_reader.read_window(window)
        return torch.cat([self.encode_views(views), torch.from_numpy(frames)[None, None]], 2)


def summarise_clips(clips: Dataset[Labelled], reader: JointReader, streams: FrozenStreams) -> FeatureDataset:
    """The examples of `FusedTask`, for the clips of this reader."""

    def summarise(vectors: Array) -> Array:
        frames, views = np.split(vectors, [reader.frames.length], 1)
        return np.hstack([streams.summarise(torch.tensor(frames)).numpy(), views])

    return FeatureDataset(clips, summarise, streams.key, batch_size=1)


def _as_fused(model: MotionClassifier) -> FusedClassifier:
    return cast(FusedClassifier, model)
