// The page of a board: asks the worker for its state every second, and sends the user's changes.

import { drawCamera, offerCamera } from "./camera.js";
import { drawFrames, offerLabelling } from "./labelling.js";
import { describeView, drawReview, offerReview } from "./review.js";
import { at, h, redraw, show, text } from "./shared/dom.js";
import { get, post } from "./shared/requests.js";
import { connection, offerLogin, offerThemes } from "./shared/shell.js";

const POLL_MS = 1000;
let role = null, queue = Promise.resolve(), isPolling = false;

/** Requests go one after the other, so that quick keys keep their order and no old state is drawn over a change. */
function enqueue(request) {
  const done = queue.then(request);
  queue = done.catch(() => {});
  return done;
}

/** Send a change, and draw the state after it. `fields` may be a function of the state before it. */
const change = (what, fields) => enqueue(async () => {
  try {
    await post(`api/${what}`, JSON.stringify(typeof fields === "function" ? fields() : fields));
  } finally {
    await refresh();
  }
});

async function refresh() {
  try {
    role ??= (await get("api/session")).role;
    draw(await get(`api/board?${describeView()}`));
    connection("live");
  } catch (error) {
    connection(error.status === 401 ? "connecting" : "lost");
    if (error.status === 401) askForToken();
  }
}

function askForToken() {
  role = null;
  show(at("board"), false);
  show(at("login"), true);
  at("token").focus();
}

function draw(board) {
  show(at("login"), false);
  show(at("board"), true);
  document.body.classList.toggle("viewer", role !== "operator");
  document.title = `${board.waiting ? `(${board.waiting}) ` : ""}${board.name} · NeuroFed`;
  text(at("name"), board.name);
  redraw(at("problems"), board.problems, () => board.problems.map((problem) => h("p", { class: "reason" }, problem)));
  text(at("data"), `data ${board.data}`);
  text(at("model"), board.model ? `Run ${board.model.run}, round ${board.model.round}` : "None yet");
  text(at("next"), describeNextStep(board));
  drawProgress(board);
  drawCamera(board);
  drawReview(board);
  drawFrames(board, role === "operator");
}

/** A board's sums change only with enough new examples, so that two totals do not reveal them. */
function drawProgress({ labels, classes }) {
  show(at("progress"), Boolean(labels));
  if (!labels) return;
  const missing = Math.max(0, labels.needed - labels.new);
  show(at("progress-bar").parentNode, missing > 0);
  at("progress-bar").style.width = `${100 * labels.new / Math.max(1, labels.needed)}%`;
  text(at("progress-words"), describePending(labels, missing, classes).join(" "));
}

function describePending({ new: changed, obstacle }, missing, classes) {
  const sentences = [changed ? `${changed} ${changed === 1 ? "change is" : "changes are"} not in the model yet.` : "No changes are waiting."];
  if (missing) sentences.push(`Label at least ${missing} more: for privacy, this board sends new feature statistics only after several changes. Until then, training learns them only in part.`);
  if (obstacle) sentences.push(`The last training was held back: ${obstacle}.`);
  if (changed && !missing && !obstacle && !listUnlearned(classes).length) sentences.push(`The next training takes ${changed === 1 ? "it" : "them"}.`);
  return sentences;
}

function listUnlearned(classes) {
  if (!classes.some((one) => one.in_model)) return [];
  return classes.filter((one) => one.examples && !one.in_model).map((one) => one.name);
}

function describeNextStep({ model, classes, data }) {
  if (!model) return `Label frames of at least two classes. Then start a run on the data ${data}, on the aggregator’s dashboard.`;
  const unlearned = listUnlearned(classes);
  return unlearned.length ? `The model does not know these classes yet: ${unlearned.join(", ")}.` : "A continual run trains when the workers have enough new labels together, or on its schedule.";
}

async function poll() {
  if (isPolling || document.hidden || !at("login").hidden) return;
  isPolling = true;
  await enqueue(refresh);
  isPolling = false;
}

offerThemes();
offerLogin(() => enqueue(refresh));
offerCamera(change);
offerLabelling(change);
offerReview(change, () => enqueue(refresh));
poll();
setInterval(poll, POLL_MS);
