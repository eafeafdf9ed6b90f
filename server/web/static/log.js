// The log: events as text.

import { at, h } from "./shared/dom.js";
import { bytes, clock, duration } from "./shared/format.js";
import { until } from "./own.js";

const MAX_LINES = 300;
const NOISE = new Set(["task_progress", "transfer_progress", "task_sent", "scores_received"]);
const because = (event) => (event.reason ? `: ${event.reason}` : "");
const many = (n, noun) => `${n ?? 0} ${noun}${n === 1 ? "" : "s"}`;

const WORDS = {
  run_submitted: () => "run submitted",
  workers_awaited: (e) => `waiting for ${many(e.wanted, "worker")}, ${e.joined?.length ?? 0} joined${because(e)}`,
  run_started: (e) => `training starts with round ${e.first_round}`,
  worker_joined: (e) => `${e.name} ${e.rejoined ? "rejoined" : "joined"}${e.chip ? ` on ${e.chip}` : ""}${e.lacks_data ? " without the run’s data" : ""}`,
  worker_lost: (e) => `${e.name} lost${because(e)}`,
  worker_quarantined: (e) => `${e.name} in quarantine${because(e)}`,
  workers_refused: (e) => (e.workers ?? []).map((one) => `${one.name} ${one.reason}`).join("; ") || "no worker is refused",
  worker_drained: (e) => `${e.name} leaves${because(e)}`,
  round_started: (e) => `round ${e.round} starts with ${many(e.workers?.length, "worker")}`,
  task_sent: (e) => `round ${e.round}: ${bytes(Number(e.bytes_down ?? 0))} to ${e.worker}`,
  task_progress: (e) => `round ${e.round ?? 0}: ${e.worker} ${e.steps ? `at step ${e.step ?? 0} of ${e.steps}` : "prepares features"}`,
  transfer_progress: (e) => `round ${e.round ?? 0}: ${e.worker} ${e.size_bytes ? `${e.is_upload ? "uploads" : "downloads"}: ${bytes(Number(e.done_bytes ?? 0))} of ${bytes(Number(e.size_bytes))}` : "has its task"}`,
  result_received: (e) => `round ${e.round}: update of ${e.worker}, ${bytes(Number(e.bytes_up ?? 0))}`,
  result_rejected: (e) => `round ${e.round}: update of ${e.worker} rejected${because(e)}`,
  task_failed: (e) => `round ${e.round}: ${e.worker} failed${because(e)}`,
  task_withdrawn: (e) => `round ${e.round}: task of ${e.worker} cancelled${because(e)}`,
  round_aggregated: (e) => `round ${e.round}: ${many(e.updates, "update")} aggregated`,
  model_evaluated: (e) => (e.round ? `round ${e.round} evaluated, it took ${duration(e.wall_s)}` : "initial model evaluated"),
  scores_received: (e) => `round ${e.round}: scores of ${e.worker} on ${e.examples ?? 0} held-out examples`,
  data_agreed: (e) => `data ${e.name}${e.classes ? ` with ${e.classes.length} classes` : ""}`,
  frozen_file_requested: (e) => (e.download ? `downloading ${e.download}${e.size_bytes ? ` (${bytes(Number(e.size_bytes))})` : ""}` : `downloading or converting the ${e.setting}`),
  frozen_file_pinned: (e) => `${e.setting} is ${e.value}, ${bytes(Number(e.size_bytes ?? 0))}`,
  frozen_file_sent: (e) => `${e.worker} has ${bytes(Number(e.offset ?? 0))} of ${bytes(Number(e.size_bytes ?? 0))} frozen weights`,
  run_noted: (e) => e.text,
  predictions_counted: (e) => `round ${e.round ?? 0}: ${e.examples ?? 0} predictions counted`,
  samples_published: (e) => `round ${e.round ?? 0}: ${e.samples?.length ?? 0} samples`,
  checkpoint_written: (e) => `round ${e.round} saved`,
  checkpoint_skipped: (e) => `${e.file} is damaged and was skipped${because(e)}`,
  pause_requested: () => "will pause at the end of this round",
  run_paused: (e) => [e.fault, until(e) ? `waits until ${until(e)}` : "paused"].filter(Boolean).join("; "),
  burst_started: (e) => `a training cycle begins with round ${e.round}`,
  model_chosen: (e) => `the run ${e.automatic ? "keeps" : "goes back to"} the model of round ${e.model_round ?? 0}`,
  hand_over_planned: (e) => (e.skips_rounds ? "no training rounds follow" : "later rounds must beat round 0"),
  run_planned: (e) => `planned: ${e.rounds ?? 0} rounds, start: ${e.start}`,
  sums_finished: (e) => `round ${e.round}: ${e.obstacle ? "no head refit" : `head refit with ${e.contributors} workers`}`,
  refit_cost_received: (e) => `round ${e.round}: ${e.worker} reported the cost of its head refit`,
  replacement_checked: (e) =>
    `round ${e.round ?? 0} ${e.replaces ? "replaces" : "does not replace"} ${e.earlier_run ? `${e.earlier_run}@` : "round "}${e.earlier_round ?? 0}`,
  models_compared: (e) => `round ${e.round} compared with its start: ${e.verdict}`,
  baselines_planned: () => "training the baselines",
  baseline_evaluated: (e) => `baseline ${e.name}: round ${e.round} evaluated`,
  run_upgraded: (e) => `from round ${e.first_round} on, the run follows the rules of NeuroFed ${e.to_version}, and not of ${e.from_version}`,
  examples_changed: (e) => `from round ${e.first_round} on, the local examples differ from those before the upgrade`,
  run_resumed: (e) => (e.min_workers ? `resumed with --min-workers ${e.min_workers}` : "resumed"),
  run_finished: (e) => `run ${String(e.state ?? "").replace("RUN_STATE_", "").toLowerCase()}${because(e)}`,
};
const TONE = {
  worker_lost: "bad", worker_quarantined: "bad", task_failed: "bad", result_rejected: "bad", checkpoint_skipped: "bad",
  workers_refused: "warn", worker_drained: "warn", run_noted: "warn", run_upgraded: "warn", examples_changed: "warn",
  run_paused: "warn", pause_requested: "warn", task_withdrawn: "warn",
  model_evaluated: "good", run_finished: "good", worker_joined: "good",
};

const line = (event) => h("li", { class: TONE[event.kind] ?? "" },
  h("time", { datetime: new Date(event.time_unix_s * 1000).toISOString() }, clock(event.time_unix_s)),
  h("span", {}, (WORDS[event.kind] ?? (() => event.kind))({ round: 0, ...event }))); // JSON leaves out a round of 0

const wanted = (event) => at("log-all").checked || !NOISE.has(event.kind);

/** Add the new events. If the list is at its end, keep it there. */
export function drawLog(state) {
  const fresh = state.fresh.filter(wanted);
  state.fresh = [];
  if (fresh.length) append(fresh);
}

/** Draw all lines again. */
export function redrawLog(state) {
  at("log").replaceChildren();
  append(state.events.filter(wanted));
}

function append(events) {
  const list = at("log"), atEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 30;
  list.append(...events.slice(-MAX_LINES).map(line));
  while (list.children.length > MAX_LINES) list.firstChild.remove();
  if (atEnd) list.scrollTop = list.scrollHeight;
}
