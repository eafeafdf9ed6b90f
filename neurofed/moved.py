"""Old import paths of modules that have moved, so that existing programs and plug-ins keep working."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

from neurofed.siblings import claim

claim("neuro_engine")  # a user's file of this name must not be imported in its place

from neuro_engine.moved import redirect_imports  # noqa: E402

MOVED: Mapping[str, str] = MappingProxyType(
    {
        "neurofed.tracing.live": "neurofed.telemetry.live",
        "neurofed.tracing.otlp": "neurofed.telemetry.otlp",
        "neurofed.tracing.spans": "neurofed.telemetry.spans",
        "neurofed.cluster.engine": "neurofed.cluster.containers",
        "server.relay": "server.relay_app",
        "neurofed.tracing": "neurofed.telemetry",
        "worker.drift": "worker.gradient_correction",
        "worker.masking": "worker.secagg_app",
        "worker.metrics": "worker.prometheus",
        "worker.updates": "worker.update_codec",
        "workloads.image_files": "workloads.media.image_files",
        "workloads.image_metrics": "workloads.media.image_metrics",
        "workloads.interpolation.canvas": "workloads.interpolation.solver",
        "workloads.interpolation.linear": "workloads.interpolation.regression",
        "workloads.super_resolution.degradation": "workloads.super_resolution.photos.degradation",
        "workloads.super_resolution.discriminator": "workloads.super_resolution.networks.discriminator",
        "workloads.super_resolution.images": "workloads.super_resolution.photos.images",
        "workloads.super_resolution.latent": "workloads.super_resolution.networks.latent",
        "workloads.super_resolution.patches": "workloads.super_resolution.photos.patches",
        "workloads.super_resolution.perceptual": "workloads.super_resolution.networks.perceptual",
        "workloads.super_resolution.resize": "workloads.super_resolution.photos.resize",
        "workloads.super_resolution.sources": "workloads.super_resolution.photos.sources",
        "workloads.super_resolution.unet": "workloads.super_resolution.networks.unet",
        "workloads.super_resolution.upsampling": "workloads.super_resolution.networks.upsampling",
        "workloads.tclsta.host": "workloads.tclsta.task",
        "workloads.video_captioning.language": "workloads.video_captioning.text.rules",
        "workloads.video_captioning.loaders": "workloads.video_captioning.clips.loaders",
        "workloads.video_captioning.meteor": "workloads.video_captioning.text.meteor",
        "workloads.video_captioning.moving_captions": "workloads.video_captioning.clips.moving",
        "workloads.video_captioning.ngrams": "workloads.video_captioning.text.ngrams",
        "workloads.video_captioning.regions": "workloads.video_captioning.clips.regions",
        "workloads.video_captioning.scores": "workloads.video_captioning.text.scores",
        "workloads.video_captioning.sources": "workloads.video_captioning.clips.sources",
        "workloads.video_captioning.vocabulary": "workloads.video_captioning.text.vocabulary",
        "workloads.video_files": "workloads.media.video_files",
        "neurofed.cli.caption": "neurofed.cli.apply",
        "neurofed.cli.compare": "neurofed.cli.reports",
        "neurofed.cli.export": "neurofed.cli.reports",
        "neurofed.cli.interpolate": "neurofed.cli.apply",
        "neurofed.cli.upscale": "neurofed.cli.predict.upscale",
        "neurofed.cli.workers": "neurofed.cli.aggregator",
        "neurofed.cli.feed": "neurofed.cli.live.reconnect",
        "neurofed.cli.hardware_data": "neurofed.cli.hardware.data",
        "neurofed.cli.hardware_pictures": "neurofed.cli.hardware.charts",
        "neurofed.cli.hardware_target": "neurofed.cli.hardware.target",
        "neurofed.cli.hardware_view": "neurofed.cli.hardware.tables",
        "neurofed.cli.local": "neurofed.cli.catalogue",
        "neurofed.cli.processes": "neurofed.cli.serve",
        "neurofed.cli.remote": "neurofed.cli.aggregator",
        "neurofed.cli.runfile": "neurofed.cli.run_file",
        "neurofed.cli.runfolder": "neurofed.api.run_folder",
        "neurofed.cli.tui.watched": "neurofed.cli.tui.run_state",
        "neurofed.cli.tui.watcher": "neurofed.cli.tui.threads",
        "neurofed.cli.view": "neurofed.cli.live.run_tables",
        "neurofed.cli.watch": "neurofed.cli.live.follow",
        "neurofed.eventlog": "neurofed.events.log",
        "neurofed.exposition": "neurofed.prometheus",
        "neurofed.files": "neurofed.storage.files",
        "neurofed.folding": "neurofed.events.fold",
        "neurofed.framing": "neurofed.transport.framing",
        "neurofed.history": "neurofed.events.history",
        "neurofed.launch": "neurofed.local_fleet",
        "neurofed.protocol": "neurofed.transport.protocol",
        "neurofed.records": "neurofed.transport.record_names",
        "neurofed.rope": "neurofed.transport.buffers",
        "neurofed.rpc": "neurofed.link.channels",
        "neurofed.runstate": "neurofed.events.summary",
        "neurofed.security.diagnosis": "neurofed.link.handshake",
        "neurofed.security.enrolment": "neurofed.link.enrolment",
        "neurofed.source": "neurofed.revision",
        "neurofed.statefile": "neurofed.storage.state_file",
        "neurofed.tensors": "neurofed.transport.tensors",
        "neurofed.transfer": "neurofed.transport.transfer",
        "server.admission": "server.rounds.admission",
        "server.aggregation.centre": "server.aggregation.clipping",
        "server.aggregation.spool": "server.aggregation.update_file",
        "server.aggregation.stale": "server.rounds.late_updates",
        "server.checkpoint": "server.rounds.checkpoint",
        "server.choices": "server.runs.validation",
        "server.control": "server.runs.services",
        "server.dispatch": "server.fleet.tasks",
        "server.downloads": "server.rounds.downloads",
        "server.enrol": "server.enrolment",
        "server.gather": "server.rounds.collection",
        "server.grid": "server.rounds.grid",
        "server.intake": "server.fleet.uploads",
        "server.masked": "server.rounds.secagg_strategy",
        "server.monitored": "server.flower_runtime.monitor",
        "server.observed": "server.flower_runtime.grid",
        "server.orders": "server.rounds.assignments",
        "server.pace": "server.fleet.flow_control",
        "server.parts": "server.rounds.parts",
        "server.quarantine": "server.fleet.quarantine",
        "server.roster": "server.fleet.workers",
        "server.run": "server.runs.run",
        "server.samples": "server.rounds.samples",
        "server.selection": "server.rounds.selection",
        "server.speeds": "server.rounds.speeds",
        "server.stock": "server.flower_runtime.app",
        "server.store": "server.runs.index",
        "server.strategy": "server.rounds.strategy",
        "server.stream": "server.fleet.stream",
        "server.watch": "server.runs.subscription",
        "server.web.feed": "server.web.live_run",
        "server.web.feeds": "server.web.live_runs",
        "server.web.metrics": "server.web.prometheus",
        "server.web.view": "server.web.json_views",
        "server.wire": "server.rounds.model_exchange",
        "server.server_app": "server.flower_runtime.app",
    }
)


def old_names(module: str, *names: str) -> Callable[[str], Any]:
    """The `__getattr__` of a package that used to be a module. The names are in `module`."""

    def get(name: str) -> Any:
        if name not in names:
            raise AttributeError(f"no attribute {name!r}: it may be in {module}")
        return getattr(importlib.import_module(module), name)

    return get


redirect_imports(MOVED)
