// "New run": what to train, for how long, and what it will cost.

import { ofRun } from "./api.js";
import { fillMore, offerSettings, readMore, readSeeds, resetMore, select } from "./more.js";
import { attempt, onSubmit } from "./shared/actions.js";
import { at, h, redraw, show, text } from "./shared/dom.js";
import { bytes, duration, joules } from "./shared/format.js";
import { change, get, LONG_MS, post } from "./shared/requests.js";
import { isOperator } from "./shared/session.js";
import { toast } from "./shared/shell.js";
import { drawWarning } from "./summary.js";

const WAIT_MS = 600, MAX_ROUNDS = 1_000_000;
const FIELDS = ["workload", "preset", "workers", "data"];
const field = (name) => at(`start-${name}`);
const estimates = new Map();
/** The estimate that is on its way: its `key`, and the `aborter` that withdraws it. */
let estimating = null;
let workloads = [], choices = [], boards = [], started = () => {}, timer = 0, previewed = "";
/** The dialog suggests a preset and a number of workers, but never over the user's own. */
let picked = "", statesWorkers = false, shownPreset = null;

/** Show the button to operators. then: called after a run was queued. */
export function offerStart(found, then) {
  [boards, started] = [found.filter((board) => board.connected), then];
  for (const button of document.querySelectorAll(".start")) show(button, isOperator());
}

for (const button of document.querySelectorAll(".start")) button.onclick = attempt(() => open());
at("start-close").onclick = () => at("start").close();
at("start").onclose = withdrawEstimate;

/** The dialog opens with its fields filled, so that nothing overwrites the user's choices. */
async function open(earlierId) {
  let parts, earlier;
  [{ workloads, choices, parts }, earlier] = await Promise.all([get("api/workloads"), earlierId && get(ofRun(earlierId, "submission"))]);
  if (at("start").open) return; // by an earlier click
  const { workload: name, preset: itsPreset } = earlier?.options ?? {};
  if (earlier && !workloads.find((one) => one.name === name)?.presets[itsPreset]) {
    toast(`This aggregator does not have the preset ${itsPreset} of the workload ${name}.`);
    return;
  }
  text(at("start-error"), "");
  text(at("start-title"), earlier ? `Run ${earlierId} again` : "New run");
  field("form").reset();
  resetMore(parts);
  for (const [asked, found] of estimates) if (found.error) estimates.delete(asked); // its cause may be gone
  [statesWorkers, shownPreset] = [false, null];
  at("start").showModal();
  const suggested = suggestWorkload();
  redraw(field("workload"), [workloads.map((one) => one.name), suggested], () => workloads.map((one) => h("option", { selected: one.name === suggested }, one.name)));
  if (earlier) fill(earlierId, earlier); else chooseWorkload();
  preview();
}

/** Open the dialog with all that a run was submitted with. */
export const startAgain = (id) => open(id);

function fill(id, submission) {
  const { workload: name, data, preset: itsPreset, workers, rounds, ...others } = submission.options;
  field("workload").value = name;
  chooseWorkload();
  show(field("data").parentNode, Boolean(data) || !field("data").parentNode.hidden);
  select(field("data"), data);
  chooseData();
  select(field("preset"), picked = itsPreset);
  choosePreset();
  field("workers").value = workers;
  statesWorkers = true;
  field("rounds").value = submission.default_rounds || String(rounds) === submission.set["workload.rounds"] ? "" : rounds;
  const { "workload.backbone": backbone, ...set } = submission.set;
  if (backbone && preset().backbone) field("backbone").value = backbone;
  fillMore(id, preset().backbone ? { ...submission, set } : submission, fillSchedule(rounds, others));
  chooseSchedule();
  estimateSoon();
}

/** Returns the options that are left. A schedule that this dialog cannot express is among them. */
function fillSchedule(rounds, options) {
  const { new_examples: examples, every_s: everyS, burst, new_classes: classes, ...others } = options;
  field("when").value = "";
  if (rounds !== MAX_ROUNDS || !burst || Boolean(examples) === Boolean(everyS)) return options;
  select(field("when"), examples ? "examples" : String(everyS), `every ${duration(everyS)}`);
  field("examples").value = examples ?? field("examples").value;
  field("rounds").value = burst;
  field("classes").checked = Boolean(classes);
  return others;
}

/** The aggregator's choice. Without one, the dialog begins with a classifier that reads the boards' data, or with generated videos. */
function suggestWorkload() {
  if (choices.length) return choices[0].workload;
  const kinds = boards.flatMap((board) => Object.values(board.data_kinds));
  if (!kinds.length) return "video-classification";
  return kinds.includes("clips") || kinds.includes("recordings") ? "tclsta" : "image-classification";
}

const workload = () => workloads.find((one) => one.name === field("workload").value);
const preset = () => workload().presets[field("preset").value];

/** The boards whose data of this name a preset can use. A board may keep the kind of its data to itself. */
const holders = (name, { takes_data: takes, data_kinds: kinds } = preset()) => boards.filter((board) => takes && name in board.data && ["", ...kinds].includes(board.data_kinds[name]));

/** List the private data that the workload can use, and select those that most boards have. */
function chooseWorkload() {
  const most = (name) => Math.max(...Object.values(workload().presets).map((one) => holders(name, one).length));
  const offered = [...new Set(boards.flatMap((board) => Object.keys(board.data)))].sort().filter(most).sort((a, b) => most(b) - most(a));
  const ownFirst = workload().presets.small.takes_data, options = offered.map((name) => [name, `${name}, on the boards`]);
  options.splice(ownFirst ? options.length : 0, 0, ["", "of the workload"]);
  show(field("data").parentNode, offered.length > 0);
  field("data").replaceChildren(...options.map(([value, label]) => h("option", { value }, label)));
  const choice = choices.find((one) => one.workload === workload().name && offered.includes(one.data));
  if (choice) field("data").value = choice.data;
  text(at("start-summary"), workload().summary);
  picked = "";
  chooseData();
}

/** List the presets that can use the data. Select the one that suits them, unless the user has picked one. */
function chooseData() {
  const data = field("data").value, { presets } = workload();
  const names = Object.keys(presets).filter((name) => !data || holders(data, presets[name]).length);
  const suggested = data && (workload().data_presets[data] ?? workload().data_presets[""]);
  field("preset").replaceChildren(...names.map((name) => h("option", { value: name, title: presets[name].description || null }, name === suggested ? `${name} (suggested)` : name)));
  field("preset").value = [picked, suggested, !data && workload().demo_preset, "small", names[0]].find((name) => names.includes(name));
  choosePreset();
}

function choosePreset() {
  if (shownPreset === preset()) return chooseWorkers();
  const { description, backbone } = (shownPreset = preset());
  text(field("description"), description);
  field("backbone").value = backbone;
  field("backbone").disabled = !backbone;
  show(field("backbone").parentNode, Boolean(backbone));
  offerSettings(workload().name, field("preset").value);
  chooseWorkers();
}

const countAble = () => (field("data").value ? holders(field("data").value) : boards).length;

function chooseWorkers() {
  chooseSchedule();
  if (!statesWorkers) field("workers").value = Math.max(1, countAble());
  estimateSoon();
}

/** A standing run trains its rounds again and again. Only private data can bring new examples and classes. */
function chooseSchedule() {
  const when = field("when"), own = Boolean(field("data").value);
  when.querySelector("[value=examples]").disabled = !own;
  if (!own && when.value === "examples") when.value = "";
  field("examples").disabled = when.value !== "examples";
  field("classes").disabled = !(own && when.value);
  for (const name of ["examples", "classes"]) show(field(name).parentNode, !field(name).disabled);
  text(field("rounds-label"), when.value ? "Rounds each time" : "Rounds");
  text(field("cost-label"), when.value ? "Expected cost each time" : "Expected cost");
}

/** The number that the field shows: the user's, or else the one that the run has by itself. */
const shownRounds = () => Number(field("rounds").value || field("rounds").placeholder);

/** The number of rounds, and the fields that make a run a standing one. That ends when it is stopped. */
function schedule() {
  const when = field("when").value;
  if (!when) return { rounds: Number(field("rounds").value) };
  const wait = when === "examples" ? { new_examples: Number(field("examples").value) } : { every_s: Number(when) };
  return { ...wait, burst: Number(field("rounds").value) || preset().rounds, rounds: MAX_ROUNDS, new_classes: !field("classes").disabled && field("classes").checked };
}

field("when").onchange = chooseSchedule;
field("workload").onchange = chooseWorkload;
field("data").onchange = chooseData;
field("preset").onchange = () => { picked = field("preset").value; choosePreset(); };
field("backbone").onchange = estimateSoon;
field("workers").oninput = () => { statesWorkers = true; estimateSoon(); };
field("rounds").oninput = drawEstimate;
field("more").onchange = estimateSoon;
field("form").onchange = preview;

/** The fields of a run's specification. */
function chosen() {
  const backbone = field("backbone").value.trim(), settings = backbone === preset().backbone ? {} : { backbone };
  return { ...readMore(), ...Object.fromEntries(FIELDS.map((name) => [name, field(name).type === "number" ? Number(field(name).value) : field(name).value])), settings };
}

const specify = () => JSON.stringify({ ...chosen(), ...schedule(), seed: readSeeds()[0] });

/** Show the rounds that the run will have, and what it will lack. "Start" reports a wrong specification. */
async function preview() {
  const asked = (previewed = specify());
  const found = await post("api/announcements", asked).catch(() => ({ announcements: [], ignored: [], rounds: preset().rounds, rounds_note: "" }));
  if (asked !== previewed) return;
  field("rounds").placeholder = field("when").value || field("rounds").value ? preset().rounds : found.rounds;
  text(field("rounds-note"), found.rounds_note);
  const warnings = [...found.announcements, ...warnOfWorkers(), ...found.ignored.map((words) => ({ title: "A setting would be ignored", text: `${words}.` }))];
  show(field("announcements"), warnings.length > 0);
  redraw(field("announcements"), warnings, () => warnings.map(drawWarning));
  drawEstimate();
}

function warnOfWorkers() {
  const able = countAble(), wanted = Number(field("workers").value);
  return able < wanted ? [{ title: "The run will wait for workers", text: `It asks for ${wanted}, and ${able} of the connected workers can train it.` }] : [];
}

/** What an estimate depends on. It grows with the number of rounds, so it is made once for all numbers. */
const key = () => JSON.stringify({ ...chosen(), seed: readSeeds()[0], rounds: 0 });

function estimateSoon() {
  drawEstimate();
  if (estimating?.key === key()) return;
  withdrawEstimate();
  if (!field("data").value && !estimates.has(key()) && field("workers").checkValidity()) timer = setTimeout(estimate, WAIT_MS);
}

/** The aggregator makes one estimate at a time, so one that nobody wants must not hold up the next. */
function withdrawEstimate() {
  clearTimeout(timer);
  estimating?.aborter.abort();
  estimating = null;
}

async function estimate() {
  const own = (estimating = { key: key(), aborter: new AbortController() });
  const found = await post("api/estimate", own.key, LONG_MS, own.aborter.signal).catch((error) => ({ error: error.message }));
  if (own !== estimating) return;
  estimating = null;
  estimates.set(own.key, found);
  drawEstimate();
}

function drawEstimate() {
  const obstacle = field("data").value ? "Local data are only on the workers" : field("rounds").placeholder && !shownRounds() && "The run has no training rounds";
  const found = obstacle ? { error: `${obstacle}, so there is no estimate.` } : estimates.get(key());
  const scale = found?.rounds ? shownRounds() / found.rounds : 0;
  const figures = scale ? [["traffic", bytes(scale * found.traffic_bytes)], ["chip time", duration(scale * found.emulated_s)], ["energy", joules(scale * found.energy_j)]] : [];
  const { run_id: id, round_s: each } = found?.earlier ?? {};
  text(at("start-duration"), scale ? `The workers emulate the chips, which takes longer${id ? `: about ${duration(shownRounds() * each)}, as measured in run ${id}` : ""}.` : "");
  show(at("start-tag"), figures.length > 0);
  redraw(at("start-estimate"), [figures, found?.error], () => (figures.length ? figures.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))) : h("p", { class: "soft" }, found?.error ?? "Estimating the cost …")));
}

onSubmit(field("form"), async () => {
  const query = new URLSearchParams({ run_id: field("name").value, seeds: readSeeds() }), asked = specify();
  const { ignored } = await post("api/announcements", asked);
  if (ignored.length) throw new Error(`${ignored.join("; ")}. Remove ${ignored.length === 1 ? "it" : "them"}, or change the run.`);
  if (!at("start").open) return; // cancelled in the meantime
  const { words } = await change(`api/runs?${query}`, asked);
  at("start").close();
  toast(words);
  started();
});
