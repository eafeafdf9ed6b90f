// The live frame with its answer, and the rectangle that crops the camera's frames.

import { send } from "./changes.js";
import { suggestFrame } from "./labelling.js";
import { showWaiting } from "./review.js";
import { attempt } from "./shared/actions.js";
import { at, h, redraw, show, text } from "./shared/dom.js";
import { clock, percent } from "./shared/format.js";
import { toast } from "./shared/shell.js";

const WHOLE = [0, 0, 1, 1], MIN_SIDE = 0.02, KEY_STEP = 0.02;
const ARROWS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };
let saved = WHOLE, draft = null, shown = null, loading = null;

export function drawCamera({ camera, model }) {
  show(at("camera"), Boolean(camera));
  if (!camera) return;
  text(at("camera-name"), camera.name);
  text(at("no-frame"), camera.problem ? `${camera.problem[0].toUpperCase()}${camera.problem.slice(1)}` : "Waiting for a frame…");
  show(at("crop-warning"), Boolean(model));
  saved = camera.crop;
  if (!camera.live) shown = loading = null;
  else if (!loading && camera.live.number !== shown?.number) {
    loading = camera.live;
    at("live").src = `api/live/${loading.number}`;
  }
  drawLive();
}

/** An answer is drawn when its frame has arrived, so that the two belong together. */
function drawLive() {
  show(at("view"), Boolean(shown));
  show(at("no-frame"), !shown);
  show(at("camera-actions"), Boolean(shown) && !draft);
  show(at("cropping"), Boolean(draft));
  show(at("answer"), !draft);
  text(at("time"), shown ? clock(Date.parse(shown.time) / 1000) : "");
  at("answer").classList.toggle("unsure", Boolean(shown?.answer?.unknown));
  redraw(at("answer"), [Boolean(shown), shown?.answer, shown?.awaits_action], () => (shown ? describe(shown) : []));
  const crop = draft ?? saved;
  at("view").classList.toggle("drawing", Boolean(draft));
  show(at("crop"), Boolean(draft) || crop[2] < 1 || crop[3] < 1);
  ["left", "top", "width", "height"].forEach((side, i) => { at("crop").style[side] = `${100 * crop[i]}%`; });
}

function describe({ answer, awaits_action: awaitsAction }) {
  const hint = (words) => words && h("p", { class: "hint soft" }, words);
  if (awaitsAction) return [h("p", { class: "verdict soft" }, "No action yet"), hint("A clip is made when a movement has ended.")];
  if (!answer) return [h("p", { class: "verdict soft" }, "No model yet"), hint("Whatever is new is kept for a label.")];
  if (!answer.classes) return [h("p", { class: "verdict long" }, answer.caption), hint(answer.warning)];
  return [
    h("p", { class: answer.unknown ? "verdict warn" : "verdict" }, answer.unknown ? "Unknown" : answer.classes[0].class),
    hint(answer.unknown ? "This is unlike the training data. Label such frames." : answer.warning),
    ...answer.classes.map((score) => {
      const bar = h("i");
      bar.style.width = `${100 * score.confidence}%`;
      return h("p", { class: "score" }, h("span", {}, score.class), h("span", { class: "track" }, bar), h("span", {}, percent(score.confidence, 0)));
    }),
  ];
}

const clamp = (value, low, high) => Math.min(high, Math.max(low, value));

function setDraft(crop) {
  draft = crop;
  drawLive();
}

function locate(event) {
  const box = at("live").getBoundingClientRect();
  return [clamp((event.clientX - box.left) / box.width, 0, 1), clamp((event.clientY - box.top) / box.height, 0, 1)];
}

function drag(down) {
  if (!draft) return;
  const view = at("view"), [x, y] = locate(down);
  view.setPointerCapture(down.pointerId);
  view.onpointermove = (move) => {
    const [toX, toY] = locate(move), crop = [Math.min(x, toX), Math.min(y, toY), Math.abs(toX - x), Math.abs(toY - y)];
    if (Math.min(crop[2], crop[3]) >= MIN_SIDE) setDraft(crop);
  };
  view.onlostpointercapture = () => { view.onpointermove = null; };
}

/** While there is a draft, it gets these keys wherever the focus is. A drag takes that from the buttons. */
function pressKey(event) {
  if (!draft || !(event.key in ARROWS || event.key === "Escape") || event.target.closest("select, dialog")) return;
  event.preventDefault();
  if (event.key === "Escape") return endCropping();
  const [x, y] = ARROWS[event.key].map((sign) => sign * KEY_STEP), [left, top, width, height] = draft;
  setDraft(event.shiftKey
    ? [left, top, clamp(width + x, MIN_SIDE, 1 - left), clamp(height + y, MIN_SIDE, 1 - top)]
    : [clamp(left + x, 0, 1 - width), clamp(top + y, 0, 1 - height), width, height]);
}

const keep = attempt(async () => {
  const { frame } = await send("keep", { number: shown.number });
  await showWaiting();
  toast(suggestFrame(frame) ? "The frame is selected, and waits for its label." : "This frame is kept.");
});

const save = attempt(async (crop) => {
  await send("crop", { crop });
  endCropping();
});

function endCropping() {
  setDraft(null);
  at("crop-begin").focus();
}

export function offerCamera() {
  at("live").onload = () => {
    [shown, loading] = [loading, null];
    at("view").style.setProperty("--shape", at("live").naturalWidth / at("live").naturalHeight);
    drawLive();
  };
  at("live").onerror = () => { loading = null; };
  at("keep").onclick = keep;
  at("crop-begin").onclick = () => {
    setDraft(saved);
    at("crop-save").focus();
  };
  at("crop-save").onclick = () => save(draft);
  at("crop-whole").onclick = () => save(WHOLE);
  at("crop-cancel").onclick = endCropping;
  at("view").onpointerdown = drag;
  addEventListener("keydown", pressKey, true); // before the frames' keys
}
