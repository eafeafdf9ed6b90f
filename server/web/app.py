"""The HTTP interface: the web page, its data as JSON and as a stream, control of runs, and `/metrics`."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import time
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.gzip import GZipMiddleware
from starlette.requests import Request
from starlette.responses import FileResponse, JSONResponse, PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route
from starlette.types import Message, Receive, Scope, Send

from neurofed.errors import ConfigError, RunStateError
from neurofed.events.summary import run_entry_to_dict
from neurofed.options.own_data import list_offers
from neurofed.options.spec import DEFAULT_PORT
from neurofed.report.data import headline
from neurofed.report.in_use import model_entry_to_dict, model_in_use_to_dict
from neurofed.report.invitations import invitation_to_dict
from neurofed.report.sites import format_site_table, summarize_sites
from neurofed.report.step import summarize_step
from neurofed.security.identity import Role
from neurofed.storage.run_folder import SAMPLES_FOLDER
from neurofed.system.commands import adapt_commands, add_connection
from neurofed.v1.control_pb2 import InviteBoardResponse, RunSpec, ScoreSitesRequest
from neurofed.web.effects import report_done
from neurofed.web.repeats import AnswerRepeats
from neurofed.web.routes import ERROR_HANDLERS, build_page_routes, read_body, while_awaited
from server.boards.invitation import BoardInviter, find_name_problem
from server.boards.options import BoardOptions
from server.boards.registry import UNINSTALL_COMMAND
from server.fleet.service import FleetService
from server.models import versions
from server.rounds import samples
from server.runs.queue import RunManager
from server.runs.subscription import STALL_S
from server.web.attention import find_alerts
from server.web.comparison import MAX_COMPARED, compare_view
from server.web.downloads import ModelExporter, render_report
from server.web.json_views import classes_view, draw_step_view
from server.web.live_run import Feed, StreamPosition
from server.web.live_runs import Feeds
from server.web.preview import preview_run
from server.web.prometheus import exposition
from server.web.run_actions import RunActions
from server.web.run_settings import describe_submission, list_preset_settings
from server.web.submission import (
    Estimator,
    find_similar_run,
    list_choices,
    list_orders,
    list_parts,
    list_workloads,
    read_spec,
)
from server.web.uploads import UploadPredictor
from server.web.worker_actions import WorkerActions

T = TypeVar("T")

STATIC: Final = Path(__file__).with_name("static")
MAX_VIEWERS: Final = 256
_MAX_SPEC_BYTES: Final = 16_384
_SITES_TIMEOUT_S: Final = 280.0
"""The page waits 900 s: for the end of a round, and for two models."""
_REJOIN_S: Final = 30.0
"""After this time, the workers have joined a restarted aggregator again."""
_LOCAL_INVITER: Final = BoardInviter(f"127.0.0.1:{DEFAULT_PORT}")


def build_app(
    runs: RunManager, fleet: FleetService, feeds: Feeds, folder: Path, inviter: BoardInviter = _LOCAL_INVITER
) -> Starlette:
    """The application without access control, which `AccessControl` adds.

    Args:
        runs: the runs.
        fleet: the workers.
        feeds: the live views of the runs.
        folder: folder that holds the runs.
        inviter: makes the invitations for boards.
    """
    handlers = _Handlers(runs, fleet, feeds, folder, inviter)
    routes = [
        *build_page_routes(STATIC),
        Route("/healthz", handlers.healthz),
        Route("/metrics", handlers.metrics),
        Route("/api/runs", handlers.list_runs),
        Route("/api/runs", handlers.submit, methods=["POST"]),
        Route("/api/workloads", handlers.list_workloads),
        Route("/api/workloads/{workload}/{preset}", handlers.list_settings),
        Route("/api/announcements", handlers.list_announcements, methods=["POST"]),
        Route("/api/comparison", handlers.compare),
        Route("/api/estimate", handlers.estimate, methods=["POST"]),
        Route("/api/runs/{run_id}/snapshot", handlers.snapshot),
        Route("/api/runs/{run_id}/submission", handlers.submission),
        Route("/api/runs/{run_id}/events", handlers.events),
        Route("/api/runs/{run_id}/samples/{name}", handlers.sample),
        Route("/api/runs/{run_id}/classes", handlers.classes),
        Route("/api/runs/{run_id}/step", handlers.step),
        Route("/api/runs/{run_id}/report", handlers.report),
        Route("/api/runs/{run_id}/model", handlers.model),
        Route("/api/runs/{run_id}/models", handlers.list_models),
        Route("/api/runs/{run_id}/use", handlers.choose_model, methods=["POST"]),
        Route("/api/runs/{run_id}/predict", handlers.predict, methods=["POST"]),
        Route("/api/runs/{run_id}/sites", handlers.score_sites, methods=["POST"]),
        Route("/api/models/unpin", handlers.unpin_model, methods=["POST"]),
        Route("/api/runs/{run_id}/{action:str}", handlers.act_on_run, methods=["POST"]),
        Route("/api/runs/{run_id}/{action:str}/effect", handlers.foresee_on_run),
        Route("/api/workers", handlers.list_workers),
        Route("/api/workers/{name}/invite", handlers.invite, methods=["POST"]),
        Route("/api/workers/{name}/{action:str}", handlers.act_on_worker, methods=["POST"]),
        Route("/api/workers/{name}/{action:str}/effect", handlers.foresee_on_worker),
        Route("/api/workers/upgrade", handlers.invite_upgrade, methods=["POST"]),
    ]
    return Starlette(
        routes=routes,
        middleware=[Middleware(GZipMiddleware, minimum_size=1000, compresslevel=5), Middleware(AnswerRepeats)],
        exception_handlers=ERROR_HANDLERS,
    )


class EventStream(StreamingResponse):
    """Server-Sent Events for one viewer. A viewer that does not read, or has logged out, is disconnected."""

    media_type = "text/event-stream"

    def __init__(
        self, feed: Feed, after: StreamPosition | None, is_allowed: Callable[[], object] = lambda: True
    ) -> None:
        self._feed = feed
        super().__init__(self._follow(after, is_allowed), headers={"x-accel-buffering": "no"})

    async def _follow(self, after: StreamPosition | None, is_allowed: Callable[[], object]) -> AsyncIterator[bytes]:
        async with contextlib.aclosing(self._feed.frames(after)) as frames:
            async for frame in frames:
                if not is_allowed():
                    return
                yield frame

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Stream until the run ends or the viewer is disconnected."""

        async def send_with_timeout(message: Message) -> None:
            async with asyncio.timeout(STALL_S):
                await send(message)

        self._feed.viewers += 1
        try:
            await super().__call__(scope, receive, send_with_timeout)
        except* TimeoutError:
            pass
        finally:
            self._feed.viewers -= 1


class _Handlers:
    """The request handlers."""

    def __init__(
        self, runs: RunManager, fleet: FleetService, feeds: Feeds, folder: Path, inviter: BoardInviter
    ) -> None:
        self._runs, self._fleet, self._feeds, self._folder = runs, fleet, feeds, folder
        self._uploads = UploadPredictor()
        self._on_runs, self._on_workers = RunActions(runs, fleet), WorkerActions(runs, fleet, inviter)
        self._inviter, self._estimator, self._exporter = inviter, Estimator(), ModelExporter()
        self._started_s = time.monotonic()

    def _is_settled(self) -> bool:
        return time.monotonic() - self._started_s > _REJOIN_S

    def _require_same_run(self, request: Request) -> None:
        """A page says when its run was submitted, because a newer run may have taken the name of a deleted one."""
        run_id, started = request.path_params["run_id"], request.query_params.get("started")
        entry = next((entry for entry in self._runs.entries() if entry.run_id == run_id), None)
        if entry and started and started != repr(entry.started_unix_s).removesuffix(".0"):
            raise RunStateError(f"{run_id} was deleted, and another run has its name; look at that one first")

    async def _read_spec(self, request: Request) -> RunSpec:
        body = await read_body(request, _MAX_SPEC_BYTES)
        return await asyncio.to_thread(read_spec, body, list_offers(self._fleet.entries()), self._folder)

    async def healthz(self, _: Request) -> Response:
        """Answer health checks. A restart is the remedy for a queue whose thread has died."""
        if self._runs.has_died:
            return PlainTextResponse("the queue of runs has stopped: restart the aggregator\n", 503)
        return PlainTextResponse("ok\n")

    async def metrics(self, request: Request) -> Response:
        """The metrics of the active run and of all standing runs, in Prometheus' format."""
        run_id = self._feeds.active()
        feed = await self._feeds.get(run_id) if run_id else None
        standing = await asyncio.to_thread(self._runs.assess_standing_runs)
        accept = request.headers.get("accept", "")
        body, media_type = exposition(feed, self._feeds, self._folder, accept, standing, settled=self._is_settled())
        return Response(body, media_type=media_type)

    async def list_runs(self, _: Request) -> Response:
        """The runs, newest first."""
        entries = [run_entry_to_dict(entry) for entry in self._runs.entries()]
        for entry in entries:
            entry["reason"] = adapt_commands(entry["reason"])
        return JSONResponse({"active": self._feeds.active(), "runs": entries})

    async def list_workloads(self, _: Request) -> Response:
        """The workloads that a run can train, and those that suit the workers' data."""
        offers = list_offers(self._fleet.entries())
        workloads, choices = await asyncio.to_thread(list_workloads, offers), list_choices(offers)
        return JSONResponse({"workloads": workloads, "choices": choices, "parts": await asyncio.to_thread(list_parts)})

    async def list_settings(self, request: Request) -> Response:
        """The settings of a preset."""
        return JSONResponse({"settings": await asyncio.to_thread(list_preset_settings, **request.path_params)})

    async def submission(self, request: Request) -> Response:
        """The options and settings that a run was submitted with."""
        feed = await self._feeds.get(request.path_params["run_id"])
        return JSONResponse(await asyncio.to_thread(describe_submission, feed.run.folder))

    async def compare(self, request: Request) -> Response:
        """The comparison of the runs in the parameters `run`."""
        names = list(dict.fromkeys(request.query_params.getlist("run")))
        if not 2 <= len(names) <= MAX_COMPARED:
            raise ConfigError(f"a comparison needs 2 to {MAX_COMPARED} runs, but got {len(names)}")
        runs = [(await self._feeds.get(name)).run for name in names]
        return JSONResponse(await asyncio.to_thread(compare_view, runs))

    async def estimate(self, request: Request) -> Response:
        """The modelled cost of a run before it starts."""
        run = await self._read_spec(request)
        before = await asyncio.to_thread(find_similar_run, run, self._runs.entries(), self._folder)
        return JSONResponse({**await while_awaited(request, self._estimator.estimate(run)), "earlier": before})

    async def list_announcements(self, request: Request) -> Response:
        """What a run would do and lack, before it is submitted."""
        run = await self._read_spec(request)
        found = await asyncio.to_thread(self._runs.list_announcements, run)
        return JSONResponse(await asyncio.to_thread(preview_run, run, found))

    async def submit(self, request: Request) -> Response:
        """Queue a run as `neurofed submit` does, or one for each seed."""
        run = await self._read_spec(request)
        orders = list_orders(run, request.query_params.get("run_id", ""), request.query_params.get("seeds"))
        names = [queued.run_id for queued in await asyncio.to_thread(self._runs.submit_all, orders)]
        words = f"{', '.join(names)} {'is' if len(names) == 1 else 'are'} in the queue."
        return report_done(words, run_id=names[0], run_ids=names)

    async def list_workers(self, _: Request) -> Response:
        """The workers with their processes and boards, the open invitations, and what needs care."""
        boards, run_id = self._feeds.boards(), self._feeds.active()
        feed = await self._feeds.get(run_id) if run_id else None
        run, silent_s = (feed.snapshot, feed.run.log.silent_s) if feed else (None, 0.0)
        standing = await asyncio.to_thread(self._runs.assess_standing_runs)
        expiries = self._feeds.list_expiries()
        active_alerts = find_alerts(
            boards, run, self._folder, standing, settled=self._is_settled(), expiries=expiries, silent_s=silent_s
        )
        for alert in active_alerts:
            alert["action"] = add_connection(alert["action"], self._inviter.format_connection())
        deployed = await asyncio.to_thread(self._runs.list_models_in_use)
        for model in deployed:
            self._runs.shown.add_deployed(model.run_id, model.round)
        models = list(map(model_in_use_to_dict, deployed))
        invitations = list(map(invitation_to_dict, self._inviter.list_invitations()))
        answer = {"boards": boards, "invitations": invitations, "attention": active_alerts, "models": models}
        ports = self._inviter.ports
        unlisted = await asyncio.to_thread(ports.registry.list_unlisted) if ports else []
        return JSONResponse({**answer, "unlisted": unlisted, "removable": ports is not None})

    async def snapshot(self, request: Request) -> Response:
        """The current state of a run."""
        feed = await self._feeds.get(request.path_params["run_id"])
        return JSONResponse(feed.full_state())

    async def events(self, request: Request) -> Response:
        """Stream a run's events and changes."""
        feed = await self._feeds.get(request.path_params["run_id"])
        if self._feeds.viewers >= MAX_VIEWERS:
            return JSONResponse({"error": f"too many viewers (at most {MAX_VIEWERS}); try again later"}, 503)
        text = request.headers.get("last-event-id") or request.query_params.get("after", "")
        after = StreamPosition.parse(text)
        if text and after is None:
            return JSONResponse({"error": "`after` or Last-Event-ID is not the id of a frame or event"}, 400)
        return EventStream(feed, after, lambda: request.state.gate.identify(request.headers))

    async def sample(self, request: Request) -> Response:
        """An image of a recent evaluation."""
        feed = await self._feeds.get(request.path_params["run_id"])
        name = request.path_params["name"]
        path = feed.run.folder / SAMPLES_FOLDER / name
        if not samples.SAMPLE_FILE.fullmatch(name) or not path.is_file():
            return JSONResponse({"error": "no such image in a recent evaluation"}, 404)
        return FileResponse(path, media_type=f"image/{path.suffix[1:]}")

    async def classes(self, request: Request) -> Response:
        """The scores by class of a run's current model."""
        feed = await self._feeds.get(request.path_params["run_id"])
        return JSONResponse(classes_view(feed.snapshot))

    async def step(self, request: Request) -> Response:
        """The pictures of a run's chip in one training step."""
        feed = await self._feeds.get(request.path_params["run_id"])
        return JSONResponse(await asyncio.to_thread(draw_step_view, json.dumps(summarize_step(feed.snapshot))))

    async def report(self, request: Request) -> Response:
        """The report of a run, as a page."""
        feed = await self._feeds.get(request.path_params["run_id"])
        return await asyncio.to_thread(render_report, feed.run)

    async def model(self, request: Request) -> Response:
        """The current model of a run. Viewers do not get it, because a model can remember its training data."""
        if request.state.role is not Role.OPERATOR:
            raise HTTPException(403, "downloading a model needs a token with the role operator")
        feed = await self._feeds.get(request.path_params["run_id"])
        file_format = request.query_params.get("format", "safetensors")
        if file_format not in ("safetensors", "onnx"):
            raise HTTPException(400, f"format: expected safetensors or onnx, got {file_format[:40]!r}")
        return await self._exporter.export(feed.run, onnx=file_format == "onnx")

    async def predict(self, request: Request) -> Response:
        """The answer of a run's current model for an uploaded file."""
        feed = await self._feeds.get(request.path_params["run_id"])
        return await self._uploads.answer(request, feed.run.folder)

    async def score_sites(self, request: Request) -> Response:
        """The scores of a run's current model at each site, after those of the run `other`."""
        models = filter(None, (request.query_params.get("other"), request.path_params["run_id"]))
        asked = ScoreSitesRequest(models=models, data=request.query_params.get("data", ""), timeout_s=_SITES_TIMEOUT_S)
        summary = summarize_sites(await asyncio.to_thread(self._runs.score_sites, asked))
        titles, rows = format_site_table(summary)
        return JSONResponse({**summary, "titles": titles, "rows": rows})

    async def list_models(self, request: Request) -> Response:
        """The stored models of a run."""
        feed = await self._feeds.get(request.path_params["run_id"])
        snapshot = await asyncio.to_thread(lambda: feed.run.snapshot)
        stored = await asyncio.to_thread(versions.list_versions, feed.run.checkpoints, snapshot)
        self._runs.shown.set_listed(snapshot.run_id, (model.round for model in stored))
        return JSONResponse({"headline": headline(snapshot), "models": list(map(model_entry_to_dict, stored))})

    async def choose_model(self, request: Request) -> Response:
        """Let the boards follow a run, or pin its model of a round."""
        run_id, pinned = request.path_params["run_id"], _read_number(request, "round", "the number of a round")
        await asyncio.to_thread(self._runs.choose_model, run_id, pinned)
        return report_done(f"The workers follow run {run_id}." if pinned is None else f"{run_id}@{pinned} is pinned.")

    async def unpin_model(self, request: Request) -> Response:
        """End the pin of a data name."""
        await asyncio.to_thread(self._runs.unpin_model, request.query_params.get("data", ""))
        return report_done("The pin has ended, so the workers follow a run again.")

    async def foresee_on_run(self, request: Request) -> Response:
        """What an action would do to a run."""
        runs = self._on_runs
        foresee = _choose_action(
            request, resume=runs.foresee_resume, stop=runs.foresee_stop, delete=runs.foresee_delete
        )
        self._require_same_run(request)
        return (await asyncio.to_thread(foresee, request.path_params["run_id"])).to_response()

    async def act_on_run(self, request: Request) -> Response:
        """Pause, resume, stop or delete a run."""
        runs = self._on_runs
        resume = partial(runs.resume, min_workers=_read_number(request, "min_workers", "a number of workers") or 0)
        act = _choose_action(request, pause=runs.pause, resume=resume, stop=runs.stop, delete=runs.delete)
        self._require_same_run(request)
        return report_done(await asyncio.to_thread(act, request.path_params["run_id"]))

    async def foresee_on_worker(self, request: Request) -> Response:
        """What an action would do to a worker or an invitation, and to the runs."""
        workers = self._on_workers
        foresee = _choose_action(
            request,
            drain=workers.foresee_drain,
            forget=workers.foresee_forget,
            remove=workers.foresee_remove,
            withdraw=workers.foresee_withdraw,
        )
        return (await asyncio.to_thread(foresee, request.path_params["name"])).to_response()

    async def act_on_worker(self, request: Request) -> Response:
        """Drain, forget or remove a worker, or withdraw an invitation."""
        workers = self._on_workers
        act = _choose_action(
            request, drain=workers.drain, forget=workers.forget, remove=workers.remove, withdraw=workers.withdraw
        )
        words = act(request.path_params["name"])
        return report_done(words, command=UNINSTALL_COMMAND) if UNINSTALL_COMMAND in words else report_done(words)

    async def invite(self, request: Request) -> Response:
        """The invitation with which a new board joins."""
        name = request.path_params["name"]
        if problem := find_name_problem(self._fleet, name):
            return JSONResponse({"error": problem}, 409)
        options = BoardOptions.parse(request.query_params)
        return _format_invitation(await self._inviter.invite(name, options, for_page=True))

    async def invite_upgrade(self, _: Request) -> Response:
        """The invitation that upgrades installed boards."""
        return _format_invitation(await self._inviter.invite_upgrade(for_page=True))


def _choose_action(request: Request, **actions: Callable[[str], T]) -> Callable[[str], T]:
    if request.path_params["action"] not in actions:
        raise HTTPException(404, f"unknown action; use one of {', '.join(actions)}")
    return actions[request.path_params["action"]]


def _read_number(request: Request, name: str, expected: str) -> int | None:
    text = request.query_params.get(name)
    if text is not None and not re.fullmatch(r"[0-9]{1,9}", text):
        raise ConfigError(f"{name}: expected {expected}, got {text[:40]!r}")
    return None if text is None else int(text)


def _format_invitation(invitation: InviteBoardResponse) -> Response:
    steps = [{"words": step.words, "command": step.command} for step in invitation.steps]
    return JSONResponse({"steps": steps, "problem": adapt_commands(invitation.problem)})
