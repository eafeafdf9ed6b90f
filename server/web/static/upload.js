// "Try the model": an operator uploads a file, and sees the answer of the shown run's current model.

import { ofRun, saveBlob } from "./api.js";
import { at, h, marked, show, text } from "./shared/dom.js";
import { duration, joules, percent } from "./shared/format.js";
import { LONG_MS, post } from "./shared/requests.js";
import { inRound } from "./totals.js";

const MAX_MIB = 32;
const INPUTS = { tclsta: "a video", "video-captioning": "a video", "super-resolution": "an image", "image-classification": "an image" };
let runId = null, busy = false;

/** Offer the upload for a run; null hides it. */
export function offerUpload(id, workload) {
  text(at("try-words"), `Choose or drop ${INPUTS[workload] ?? "a file like its training data,"} of up to ${MAX_MIB} MiB. It is not stored.`);
  show(at("try"), id !== null);
  if (id !== runId) clear();
  runId = id;
}

function clear() {
  for (const id of ["try-answer", "try-error"]) at(id).replaceChildren();
}

async function upload(file) {
  if (!file || busy) return;
  clear();
  const id = runId, began = performance.now();
  const tick = () => text(at("try-status"), `The model is reading ${file.name}… ${Math.round((performance.now() - began) / 1000)} s`);
  const timer = setInterval(tick, 1000);
  tick();
  at("try-choose").disabled = busy = true;
  try {
    if (file.size > MAX_MIB * 2 ** 20) throw new Error(`the file is larger than ${MAX_MIB} MiB; cut it, or use the command \`predict\``);
    const answer = await post(ofRun(id, `predict?name=${encodeURIComponent(file.name)}`), file, LONG_MS);
    if (id === runId) at("try-answer").replaceChildren(...drawAnswer(file.name, answer).filter(Boolean));
  } catch (error) {
    if (id === runId) at("try-error").replaceChildren(`${file.name}: `, ...marked(error.message));
  } finally {
    clearInterval(timer);
    text(at("try-status"), "");
    at("try-choose").disabled = busy = false;
  }
}

const picture = (png, alt, onload = () => {}) => h("img", { src: `data:image/png;base64,${png}`, alt, onload });

function drawAnswer(name, answer) {
  const { png, input, warning, round, modelled } = answer;
  const cost = modelled.energy_j ? ` · ${joules(modelled.energy_j)} and ${duration(modelled.time_s)} on ${modelled.chip} (modelled)` : "";
  return [
    png ? h("div", { class: "before-after" }, drawImage("Before", input), drawResult(name, png))
      : h("div", { class: "verdict" }, input ? picture(input, name) : null, answer.classes ? drawClasses(answer) : h("strong", { class: "big" }, answer.caption)),
    warning && h("p", { class: "reason calm" }, ...marked(warning[0].toUpperCase() + warning.slice(1))),
    h("p", { class: "soft hint" }, `${name} · ${inRound(round)}${cost}`),
  ];
}

function drawImage(title, png) {
  const size = h("span", { class: "soft" }), measure = ({ target }) => text(size, `${target.naturalWidth} × ${target.naturalHeight} pixels`);
  return png ? h("figure", {}, h("figcaption", {}, h("strong", {}, title), size), picture(png, title, measure)) : null;
}

/** The enlarged image, which can be seen pixel by pixel, and saved. */
function drawResult(name, png) {
  const figure = drawImage("After", png), frame = h("div", { class: "frame", tabindex: "0" }, figure.lastChild);
  const zoom = h("button", { type: "button", class: "small", onclick: () => text(zoom, figure.classList.toggle("full-size") ? "Fit to the page" : "Full size") }, "Full size");
  figure.firstChild.append(zoom, h("button", { type: "button", class: "small", onclick: () => savePng(png, `${name.replace(/\.[^.]*$/, "")}-upscaled.png`) }, "Save"));
  figure.append(frame);
  return figure;
}

function savePng(png, name) {
  saveBlob(new Blob([Uint8Array.from(atob(png), (letter) => letter.charCodeAt(0))], { type: "image/png" }), name);
}

function drawClasses({ classes, unknown }) {
  const rows = classes.map(({ class: name, confidence }) => {
    const bar = h("i");
    bar.style.width = `${100 * confidence}%`;
    return h("tr", {}, h("th", { scope: "row" }, name), h("td", { class: "stack-cell" }, h("div", { class: "track" }, bar)), h("td", { class: "n" }, percent(confidence)));
  });
  return h("div", {}, h("strong", { class: unknown ? "big warn" : "big" }, unknown ? "unknown" : classes[0].class),
    unknown ? h("p", { class: "soft" }, "The file is unlike the training data, so these classes say little.") : null,
    h("table", { class: "bars", "aria-label": "Confidence of the best classes" }, h("tbody", {}, ...rows)));
}

at("try-choose").onclick = () => at("try-file").click();
at("try-file").onchange = ({ target }) => {
  upload(target.files[0]);
  target.value = ""; // the same file can be tried again after the next round
};
at("try").ondragover = (event) => event.preventDefault();
at("try").ondrop = (event) => {
  event.preventDefault();
  if (event.dataTransfer.files.length > 1) text(at("try-error"), "Drop one file at a time.");
  else upload(event.dataTransfer.files[0]);
};
