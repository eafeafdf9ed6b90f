// The page of a board: asks the worker for its state every second, and sends the user's changes.

import { drawCamera, offerCamera } from "./camera.js";
import { describeUnsaved } from "./changes.js";
import { drawFrames, offerLabelling } from "./labelling.js";
import { describeView, drawReview, offerReview } from "./review.js";
import { at, h, marked, redraw, show, text } from "./shared/dom.js";
import { get, SHORT_MS } from "./shared/requests.js";
import { isOperator, keepCurrent } from "./shared/session.js";
import { offerThemes } from "./shared/shell.js";

const LOOK_MS = 1000;

async function load() {
  const view = describeView(), board = await get(`api/board?${view}`, SHORT_MS);
  if (view === describeView()) draw(board); // else the look at the newer view follows
}

function draw(board) {
  show(at("board"), true);
  document.body.classList.toggle("viewer", !isOperator());
  document.title = `${board.waiting ? `(${board.waiting}) ` : ""}${board.name} · NeuroFed`;
  text(at("name"), board.name);
  const { problems, refusal } = board;
  redraw(at("problems"), [problems, refusal], () => [
    ...problems.map((problem) => h("p", { class: "reason" }, ...marked(problem))),
    refusal && h("div", { class: "reason" }, h("strong", {}, refusal.effect), h("p", { class: "hint soft" }, ...marked(refusal.reason))),
  ]);
  text(at("data"), `data ${board.data}`);
  text(at("model"), board.model ? `Run ${board.model.run}, round ${board.model.round}` : "None yet");
  text(at("next"), describeNextStep(board));
  drawProgress(board);
  drawCamera(board);
  drawReview(board);
  drawFrames(board);
}

/** A board's sums change only with enough new examples, so that two totals do not reveal them. */
function drawProgress({ labels, classes, refusal }) {
  show(at("progress"), Boolean(labels) && !refusal);
  if (!labels) return;
  const missing = Math.max(0, labels.needed - labels.new);
  show(at("progress-bar").parentNode, missing > 0);
  at("progress-bar").style.width = `${100 * labels.new / Math.max(1, labels.needed)}%`;
  text(at("progress-words"), describePending(labels, missing, classes).join(" "));
}

function describePending({ new: changed, held_out: heldOut, obstacle }, missing, classes) {
  const sentences = [changed ? `${changed} ${changed === 1 ? "change is" : "changes are"} not in the model yet.` : "No changes are waiting."];
  if (missing) sentences.push(`Label at least ${missing} more: for privacy, this board sends new feature statistics only after several changes. Until then, training learns them only in part.`);
  if (obstacle) sentences.push(`The last training was held back: ${obstacle}.`);
  if (changed && !missing && !obstacle && !listUnlearned(classes).length) sentences.push(`The next training takes ${changed === 1 ? "it" : "them"}.`);
  if (heldOut) sentences.push(`${heldOut === 1 ? "1 new example is" : `${heldOut} new examples are`} held out to score the model, and not counted here.`);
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

offerThemes();
offerCamera();
offerLabelling();
offerReview();
keepCurrent({ load, everyMs: LOOK_MS, describeUnsaved });
