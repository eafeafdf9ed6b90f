// The page: finds the run to show, follows it, and draws what has changed.

import { follow, ofRun } from "./api.js";
import { repaint } from "./charts.js";
import { drawClasses } from "./classes.js";
import { drawControls, listWorkerActions } from "./controls.js";
import { drawCosts } from "./cost.js";
import { drawStep } from "./step.js";
import { drawBoards } from "./boards.js";
import { drawCurves } from "./curves.js";
import { drawAttention, drawHealth } from "./health.js";
import { at, h, marked, redraw, show, text } from "./shared/dom.js";
import { amount, bytes, duration } from "./shared/format.js";
import { drawRuns } from "./history.js";
import { offerInvitation } from "./invite.js";
import { drawLog, redrawLog } from "./log.js";
import { drawModels } from "./models.js";
import { conditionOf, describeData, entryOf, inUse, isEndless, lacksWorkers, until, waitsFor } from "./own.js";
import { get, SHORT_MS } from "./shared/requests.js";
import { drawConnection, isOperator, keepCurrent, refresh } from "./shared/session.js";
import { offerThemes, toast } from "./shared/shell.js";
import { drawChanges } from "./settings.js";
import { drawSites } from "./sites.js";
import { offerStart } from "./start.js";
import { finished, Fleet, RunState } from "./state.js";
import { bindUnits, drawSummary } from "./summary.js";
import { drawTotals } from "./totals.js";
import { offerUpload } from "./upload.js";

const LOOK_MS = 5000;
const fleet = new Fleet();
let state = null, stream = null, runs = [], waiting = false, mayRemove = false, awaitedPart = "";

// -- drawing

function draw() {
  waiting = false;
  const members = fleet.join(state);
  drawHealth(members, state, fleet.alerts);
  drawBoards(members, state, isOperator() ? listWorkerActions(mayRemove) : null);
  offerStart(fleet.boards, () => {
    choose("");
    goTo("main"); // the button that has opened the dialog may be gone
  });
  if (state?.run) drawRun();
  if (awaitedPart && (!state || state.run)) {
    goTo(awaitedPart);
    awaitedPart = "";
  }
}

function drawRun() {
  const { run } = state, rounds = state.list, done = finished(rounds);
  showRun(true);
  drawHeading(run, rounds);
  drawProgress(run, rounds, done);
  drawSummary(run);
  drawChanges(run);
  drawCurves(state);
  drawTotals(state);
  drawClasses(run);
  drawSites(run, done.length > 0, runs, fleet.boards);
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
  const mayUseModel = isOperator() && (run.best?.round === 0 || !run.rounds_planned || rounds.some((round) => round.checkpointed));
  drawControls(run, mayUseModel, lacksWorkers(state), choose);
  offerUpload(mayUseModel ? run.run_id : null, run.workload);
  show(at("run-reason"), Boolean(entry.reason));
  redraw(at("run-reason"), entry, () => [run.state === "failed" && h("strong", {}, "Failed: "), ...marked(entry.reason)]);
  at("run-reason").classList.toggle("calm", run.state !== "failed" && !run.fault);
  const waits = waitsFor(state, fleet.boards, runs);
  show(at("run-waits"), Boolean(waits));
  text(at("run-waits"), waits);
  show(at("run-prepares"), Boolean(run.preparation));
  text(at("run-prepares"), run.preparation);
}

function drawProgress(run, rounds, done) {
  const endless = isEndless(run.standing, run.rounds_planned), planned = run.rounds_planned || rounds.length, now = rounds.at(-1);
  const steps = now && now.wall_s === null && now.workers.length
    ? now.workers.reduce((sum, part) => sum + (part.state === "done" ? 1 : part.steps ? part.step / part.steps : 0), 0) / now.workers.length : 0;
  const count = run.figures.rounds, merged = rounds.findLast((round) => round.merged)?.merged;
  text(at("round-words"), [inUse(run), describeRound(count, planned, endless), merged && `merged up to round ${merged.last_round}`].filter(Boolean).join(" · "));
  text(at("time-words"), times(run, done, planned, steps));
  const bar = at("round-bar");
  bar.className = `track thin ${run.state}`;
  show(bar, !endless && planned > 0);
  bar.setAttribute("aria-valuemax", planned);
  bar.setAttribute("aria-valuenow", count);
  redraw(bar, [planned, count, Math.round(100 * steps)], () => {
    const full = h("i"), part = h("i", { class: "part" });
    full.style.width = `${(100 * count) / Math.max(1, planned)}%`;
    part.style.width = `${(100 * steps) / Math.max(1, planned)}%`;
    return [full, part];
  });
  document.title = `${count}${endless ? "" : `/${planned}`} ${run.summary.score} · ${run.run_id}`;
}

/** A round that was interrupted does not count, as in the headline. */
function describeRound(done, planned, isOpenEnded) {
  if (!planned && state.over) return "No training rounds";
  if (planned && done >= planned) return planned === 1 ? "1 round finished" : `All ${planned} rounds finished`;
  return `Round ${state.training ? state.list.at(-1)?.round ?? 0 : done}${isOpenEnded || !planned ? "" : ` of ${planned}`}`;
}

function times(run, done, planned, steps) {
  const spent = run.training_s, walls = done.slice(-5).map((round) => round.wall_s);
  const mean = walls.length ? walls.reduce((a, b) => a + b, 0) / walls.length : null;
  const left = mean !== null && !state.over && !run.standing && !until(run) ? Math.max(0, planned - run.figures.rounds - steps) * mean : null;
  return [spent ? (state.over ? `took ${duration(spent)}` : `${duration(spent)} so far`) : "", mean === null ? "" : `${duration(mean)} per round`, left ? `about ${duration(left)} left` : ""].filter(Boolean).join(" · ");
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

/** Show the run of an entry in the list of runs. */
function watch(entry) {
  stream?.end();
  const mine = (state = new RunState(entry)), on = (take) => (message) => { if (mine === state) { take(message); soon(); } };
  at("log").replaceChildren();
  stream = follow(entry.run_id, {
    news: on((message) => { mine.news(message); if (message.boards) fleet.hear(message.boards); }),
    events: on((message) => mine.hear(message.events)),
    boards: on((message) => fleet.hear(message.boards)),
    state: on((name) => {
      if (name === "lost" && mine.link !== name) refresh();
      mine.link = name;
      drawConnection();
    }),
  });
}

/** Stop showing a run that has been deleted. */
function dropRun() {
  toast(`Run ${state.id} has been deleted.`);
  stream.end();
  state = null;
  document.title = "NeuroFed";
  showRun(false);
}

function showRun(visible) {
  for (const id of ["run", "run-parts", "sections"]) show(at(id), visible);
}

/** Load the boards and the list of runs. */
async function load() {
  const asked = location.hash;
  const [found, listed] = await Promise.all([get("api/runs", SHORT_MS), get("api/workers", SHORT_MS)]), { boards, invitations, attention, models } = listed;
  runs = found.runs;
  mayRemove = listed.removable;
  fleet.invitations = invitations;
  fleet.unlisted = listed.unlisted;
  fleet.alerts = attention;
  if (state?.link !== "live") fleet.hear(boards); // else the stream brings them, and this answer may be older
  soon();
  show(at("boards"), true);
  drawAttention(attention);
  offerInvitation(boards, invitations);
  drawModels(models, boards);
  show(at("none"), !runs.length);
  show(at("pick").parentNode, runs.length > 0);
  show(at("history"), runs.length > 0);
  if (asked === location.hash) showChosen(found.active); // else the look for the newer address follows
  drawRuns(runs, state, choose);
}

/** Show the run that the address names, or else the active one. */
function showChosen(active) {
  const find = (id) => runs.find((run) => run.run_id === id), name = location.hash.slice(1), chosen = find(name) ? name : "";
  if (name && !chosen) leaveAddress(name);
  if (state && find(state.id)?.started_unix_s !== state.entry.started_unix_s) dropRun();
  const wanted = find(chosen || active);
  if (wanted && wanted.run_id !== state?.id) watch(wanted);
  else if (state?.link === "over" && JSON.stringify(wanted) !== JSON.stringify(state.entry)) { // it may have been resumed elsewhere
    Object.assign(state, { entry: wanted, link: "connecting" });
    stream.catchUp();
  }
  redraw(at("pick"), [runs, active, chosen], () => [
    h("option", { value: "" }, `Newest run${active && !chosen ? `: ${active}` : ""}`),
    ...runs.map((run) => h("option", { value: run.run_id }, `${run.run_id} (${conditionOf(run)})`))]);
  at("pick").value = chosen;
}

/** The address names no run. It may name a part of the page, whose place is known only when the run is drawn. */
function leaveAddress(name) {
  history.replaceState(null, "", "#");
  if (document.querySelector(`a.jump[href="#${CSS.escape(name)}"]`)) awaitedPart = name;
  else if (name !== state?.id) toast(`This aggregator has no run ${name}.`);
}

/** Show a run, or without a name the newest. The address names it, so that Back, a reload and links work. */
function choose(id) {
  if (id !== location.hash.slice(1)) history.pushState(null, "", `#${id}`);
  refresh();
  if (at("run").getBoundingClientRect().top < 0) at("run").scrollIntoView();
}

function goTo(part) {
  at(part).scrollIntoView();
  at(part).focus({ preventScroll: true });
}

// -- beginning

for (const link of document.querySelectorAll("a.jump")) {
  link.onclick = (event) => {
    event.preventDefault(); // the address stays, because it names the run
    goTo(link.hash.slice(1));
  };
}
at("pick").onchange = (event) => choose(event.target.value);
at("chip").open = localStorage.getItem("neurofed-chip") === "true";
at("chip").ontoggle = () => { localStorage.setItem("neurofed-chip", at("chip").open); soon(); };
at("log-all").onchange = () => state && redrawLog(state);
addEventListener("popstate", refresh);
offerThemes(repaint);
keepCurrent({ load, everyMs: LOOK_MS, describeLink: () => state?.link ?? "live" });
setInterval(soon, LOOK_MS); // ages of heartbeats, also without an answer of the aggregator
