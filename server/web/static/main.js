// The page: finds the run to show, follows it, and draws what has changed.

import { download, follow, ofRun } from "./api.js";
import { get, post, Refused } from "./shared/requests.js";
import { repaint } from "./charts.js";
import { drawClasses } from "./classes.js";
import { drawCosts } from "./cost.js";
import { drawStep } from "./step.js";
import { drawBoards } from "./boards.js";
import { drawCurves } from "./curves.js";
import { drawAttention, drawHealth } from "./health.js";
import { at, h, marked, redraw, show, text } from "./shared/dom.js";
import { amount, bytes, duration } from "./shared/format.js";
import { compare, drawRuns } from "./history.js";
import { offerInvitation } from "./invite.js";
import { drawLog, redrawLog } from "./log.js";
import { drawModels } from "./models.js";
import { conditionOf, describeData, entryOf, inUse, isEndless, until, waitsFor } from "./own.js";
import { connection, offerLogin, offerThemes, toast } from "./shared/shell.js";
import { drawChanges } from "./settings.js";
import { offerStart, startAgain } from "./start.js";
import { finished, Fleet, RunState } from "./state.js";
import { bindUnits, drawSummary } from "./summary.js";
import { drawTotals } from "./totals.js";
import { offerUpload } from "./upload.js";

const LOOK_MS = 5000;
const fleet = new Fleet();
let role = null, state = null, stream = "connecting", leave = null, chosen = location.hash.slice(1), runs = [], waiting = false, removable = false;

// -- drawing

function draw() {
  waiting = false;
  const members = fleet.join(state);
  drawHealth(members, state, fleet.alerts);
  drawBoards(members, state, role === "operator" ? { drain, forget, ...(removable ? { remove, withdraw } : {}) } : null);
  offerStart(fleet.boards, role === "operator", (name) => { toast(`${name} is in the queue.`); choose(""); });
  if (!state?.run) return;
  const { run } = state, rounds = state.list, done = finished(rounds);
  showRun(at("login").hidden);
  drawHeading(run, rounds);
  drawProgress(run, rounds, done);
  drawSummary(run);
  drawChanges(run);
  drawCurves(state);
  drawTotals(state);
  drawClasses(run);
  drawStep(run);
  if (at("chip").open) drawCosts(state);
  drawSamples(run);
  drawRuns(runs, state, choose);
  drawLog(state);
}

/** Draw once in the next frame, even if more messages arrive until then. */
function soon() {
  if (waiting) return;
  waiting = true;
  // A hidden tab gets no animation frames, so use a timer.
  if (document.hidden) setTimeout(draw, 1000); else requestAnimationFrame(draw);
}

function drawHeading(run, rounds) {
  text(at("run-name"), run.run_id);
  const pill = at("run-state"), entry = entryOf(run);
  pill.className = `pill ${conditionOf(entry)}`;
  text(pill, conditionOf(entry));
  text(at("run-task"), [bindUnits(run.summary.task), run.preset && `Preset: ${run.preset}.`].filter(Boolean).join(" "));
  text(at("run-what"), [run.workload, run.preset, `${run.workers_wanted} ${run.workers_wanted === 1 ? "worker" : "workers"}`, run.chips.join(", "), run.strategy, `${run.codec} updates`,
    run.parameters ? `${amount(run.parameters)} parameters in ${bytes(run.model_bytes)}` : "", `seed ${run.seed}`].filter(Boolean).join(" · "));
  text(at("run-data"), describeData(run));
  at("report-link").href = ofRun(run.run_id, "report");
  at("model-link").href = ofRun(run.run_id, "model");
  const mayUseModel = role === "operator" && (run.best?.round === 0 || !run.rounds_planned || rounds.some((round) => round.checkpointed));
  show(at("model-link"), mayUseModel);
  at("onnx-link").href = ofRun(run.run_id, "model?format=onnx");
  show(at("onnx-link"), mayUseModel);
  offerUpload(mayUseModel ? run.run_id : null, run.workload);
  show(at("run-reason"), Boolean(entry.reason));
  redraw(at("run-reason"), entry, () => [run.state === "failed" && h("strong", {}, "Failed: "), ...marked(entry.reason)]);
  at("run-reason").classList.toggle("calm", run.state !== "failed" && !run.fault);
  const waits = waitsFor(run, fleet.boards);
  show(at("run-waits"), Boolean(waits));
  text(at("run-waits"), waits);
  show(at("run-prepares"), Boolean(run.preparation));
  text(at("run-prepares"), run.preparation);
  const may = role === "operator", can = (button, states) => show(at(button), may && states.includes(run.state));
  can("pause", ["waiting", "running", ...(waits ? ["paused"] : [])]);
  can("resume", ["paused", "pausing", "stopped", "failed"]);
  text(at("resume"), conditionOf(entry) === run.state ? "Resume" : "Train now");
  can("stop", ["waiting", "running", "pausing", "paused"]);
  can("delete", ["completed", "stopped", "failed"]);
  show(at("again"), may);
}

function drawProgress(run, rounds, done) {
  const endless = isEndless(run.standing, run.rounds_planned), planned = run.rounds_planned || rounds.length, now = rounds.at(-1);
  const steps = now && now.wall_s === null && now.workers.length
    ? now.workers.reduce((sum, part) => sum + (part.state === "done" ? 1 : part.steps ? part.step / part.steps : 0), 0) / now.workers.length : 0;
  const reached = done.length >= planned && planned ? (planned === 1 ? "1 round finished" : `All ${planned} rounds finished`) : `Round ${now?.round ?? 0}${endless || !planned ? "" : ` of ${planned}`}`;
  text(at("round-words"), [inUse(run), reached].filter(Boolean).join(" · "));
  text(at("time-words"), times(run, done, planned, steps));
  const bar = at("round-bar");
  bar.className = `track thin ${run.state}`;
  show(bar, !endless && planned > 0);
  bar.setAttribute("aria-valuemax", planned);
  bar.setAttribute("aria-valuenow", done.length);
  redraw(bar, [planned, done.length, Math.round(100 * steps)], () => {
    const full = h("i"), part = h("i", { class: "part" });
    full.style.width = `${(100 * done.length) / Math.max(1, planned)}%`;
    part.style.width = `${(100 * steps) / Math.max(1, planned)}%`;
    return [full, part];
  });
  document.title = `${done.length}${endless ? "" : `/${planned}`} ${run.summary.score} · ${run.run_id}`;
}

function times(run, done, planned, steps) {
  const spent = run.updated_unix_s - run.started_unix_s, walls = done.slice(-5).map((round) => round.wall_s);
  const mean = walls.length ? walls.reduce((a, b) => a + b, 0) / walls.length : null;
  const left = mean !== null && !state.over && !run.standing && !until(run) ? Math.max(0, planned - done.length - steps) * mean : null;
  return [state.over ? `took ${duration(spent)}` : `${duration(spent)} so far`, mean === null ? "" : `${duration(mean)} per round`, left ? `about ${duration(left)} left` : ""].filter(Boolean).join(" · ");
}

/** Several crops side by side need a wider column than a photo. */
function markStrip({ target: image }) {
  image.classList.toggle("strip", image.naturalWidth >= 3 * image.naturalHeight);
}

function drawSamples(run) {
  show(at("samples-panel"), run.samples.length > 0);
  text(at("samples-words"), run.samples.length ? `of the test set, round ${run.samples_round}` : "");
  redraw(at("samples"), [run.run_id, run.samples], () => run.samples.map((sample) => h("figure", {},
    h("img", { src: ofRun(run.run_id, `samples/${encodeURIComponent(sample.file.split("/").pop())}`), alt: sample.caption, onload: markStrip }),
    h("figcaption", {}, sample.caption))));
}

// -- following

function watch(id) {
  leave?.();
  state = new RunState(id);
  stream = "connecting";
  at("log").replaceChildren();
  const mine = state, on = (take) => (message) => { if (mine === state) { take(message); soon(); } };
  leave = follow(id, {
    news: on((message) => { mine.news(message); if (message.boards) fleet.hear(message.boards); }),
    events: on((message) => mine.hear(message.events)),
    boards: on((message) => fleet.hear(message.boards)),
    state: (name) => { if (mine === state) connection(stream = name); },
  });
}

/** Stop showing a run that has been deleted. */
function dropRun() {
  leave?.();
  state = null;
  stream = "connecting";
  document.title = "NeuroFed";
  showRun(false);
}

function showRun(visible) {
  for (const id of ["run", "run-parts", "sections"]) show(at(id), visible);
}

/** Load the boards and the list of runs. Without a choice, show the active run. */
async function look() {
  const [found, listed] = await Promise.all([get("api/runs"), get("api/workers")]), { boards, invitations, attention, models } = listed;
  runs = found.runs;
  removable = listed.removable;
  fleet.invitations = invitations;
  fleet.alerts = attention;
  if (stream !== "live") fleet.hear(boards); // else the stream brings them, and this answer may be older
  soon();
  show(at("boards"), true);
  drawAttention(attention);
  offerInvitation(boards, invitations, role === "operator" ? lookNow : null);
  drawModels(models, boards, role === "operator" ? (words) => { toast(words); lookNow(); } : null);
  if (chosen && !runs.some((run) => run.run_id === chosen)) {
    toast(`This aggregator has no run ${chosen}.`);
    chosen = "";
    history.replaceState(null, "", "#");
  }
  if (state && !runs.some((run) => run.run_id === state.id)) dropRun();
  const wanted = chosen || found.active;
  show(at("none"), !runs.length);
  show(at("pick").parentNode, runs.length > 0);
  show(at("history"), runs.length > 0);
  if (wanted && (state?.id !== wanted || (state.over && !["completed", "stopped", "failed"].includes(runs.find((run) => run.run_id === wanted).state)))) watch(wanted);
  connection(wanted ? stream : "live"); // the aggregator answers
  redraw(at("pick"), [runs, wanted, chosen], () => [
    h("option", { value: "", selected: !chosen }, `Newest run${found.active && !chosen ? `: ${found.active}` : ""}`),
    ...runs.map((run) => h("option", { value: run.run_id, selected: run.run_id === chosen }, `${run.run_id} (${conditionOf(run)})`))]);
  at("pick").value = chosen;
  drawRuns(runs, state, choose);
}

function choose(id) {
  chosen = id;
  history.replaceState(null, "", id ? `#${id}` : "#");
  lookNow();
  if (at("run").getBoundingClientRect().top < 0) at("run").scrollIntoView();
}

async function lookNow() {
  try {
    await look();
  } catch (error) {
    if (error instanceof Refused && error.status === 401) askForToken();
    else connection("lost");
  }
}

// -- control

async function wish(path, done) {
  try {
    const answer = await post(path);
    toast(done ?? answer.words);
    lookNow();
  } catch (error) {
    toast(error.message);
  }
}

function ask(title, words, yes) {
  text(at("ask-title"), title);
  text(at("ask-words"), words);
  text(at("ask-yes"), yes);
  const dialog = at("ask");
  dialog.returnValue = "no";
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true }));
}

async function drain(name) {
  if (await ask(`Drain ${name}?`, "It finishes its task and leaves. The run continues without it. It stays away, with its camera and predictions, until you start it on its board.", "Drain")) {
    wish(`api/workers/${encodeURIComponent(name)}/drain`, `${name} will leave after its task.`);
  }
}

const LEAVES_SUMS =
  "It leaves this list. When a continual run trains next, it refits the head without this worker's examples. The totals before and " +
  "after differ by this worker's feature statistics, so the aggregator can compute these. Fine-tuned weights do not forget.";

async function remove(name) {
  if (await ask(`Remove ${name}?`, `Its certificate is revoked, so it needs a new invitation to come back. ${LEAVES_SUMS}`, "Remove")) wish(`api/workers/${encodeURIComponent(name)}/remove`);
}

async function withdraw(name) {
  if (await ask(`Withdraw the invitation ${name}?`, "Its command stops working. Boards that have joined with it stay.", "Withdraw")) wish(`api/workers/${encodeURIComponent(name)}/withdraw`);
}

async function forget(name) {
  const effect = `${LEAVES_SUMS} If it joins again, it is back.`;
  if (await ask(`Forget ${name}?`, effect, "Forget")) {
    wish(`api/workers/${encodeURIComponent(name)}/forget`, `${name} is forgotten.`);
  }
}

async function stop() {
  if (await ask(`Stop ${state.id}?`, "Its model and report are kept. You can resume it later.", "Stop")) wish(ofRun(state.id, "stop"), "The run stops after the current step.");
}

async function deleteRun() {
  const { id } = state;
  if (!await ask(`Delete ${id}?`, "Its models, its report and its log are deleted for good. Download the model first if you need it.", "Delete")) return;
  try {
    await post(ofRun(id, "delete"));
    dropRun();
    choose("");
    toast(`${id} is deleted.`);
  } catch (error) {
    toast(error.message);
  }
}

// -- beginning

function askForToken() {
  show(at("login"), true);
  for (const id of ["attention", "boards", "history", "none"]) show(at(id), false);
  showRun(false);
  connection("connecting");
  at("token").focus();
}

async function enter() {
  const session = await get("api/session");
  role = session.role;
  text(at("version"), `NeuroFed ${session.version}`);
  show(at("login"), false);
  await lookNow();
}

/** Go to a part of the page. The address stays, because its fragment names the run. */
function jump(event) {
  event.preventDefault();
  const part = at(event.currentTarget.hash.slice(1));
  part.scrollIntoView();
  part.focus({ preventScroll: true });
}

function listen() {
  for (const link of document.querySelectorAll("a.jump")) link.onclick = jump;
  at("pause").onclick = () => wish(ofRun(state.id, "pause"), "The run will pause at the end of this round.");
  at("resume").onclick = () => wish(ofRun(state.id, "resume"), "The run continues.");
  at("stop").onclick = stop;
  at("again").onclick = () => startAgain(state.id);
  at("delete").onclick = deleteRun;
  at("model-link").onclick = (event) => {
    event.preventDefault();
    toast("Preparing the model file…");
    download(ofRun(state.id, "model"), `${state.id}.safetensors`).catch((error) => toast(error.message));
  };
  at("onnx-link").onclick = (event) => {
    event.preventDefault();
    toast("Exporting and checking the model…");
    download(ofRun(state.id, "model?format=onnx"), `${state.id}-onnx.zip`).catch((error) => toast(error.message));
  };
  at("compare").onclick = () => compare().catch((error) => toast(error.message));
  at("pick").onchange = (event) => choose(event.target.value);
  at("chip").open = localStorage.getItem("neurofed-chip") === "true";
  at("chip").ontoggle = () => { localStorage.setItem("neurofed-chip", at("chip").open); soon(); };
  at("log-all").onchange = () => state && redrawLog(state);
  offerLogin(enter);
  addEventListener("hashchange", () => choose(location.hash.slice(1)));
  document.addEventListener("visibilitychange", () => document.hidden || (soon(), role && lookNow()));
}

offerThemes(repaint);
listen();
const begin = () => enter().catch((error) => (error.status === 401 ? askForToken() : connection("lost")));
begin();
setInterval(() => document.hidden || (role ? lookNow() : at("login").hidden && begin()), LOOK_MS);
setInterval(soon, 5000); // ages of heartbeats, also without an answer of the aggregator
