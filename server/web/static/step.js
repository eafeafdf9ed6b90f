// The chip at work. The aggregator draws the pictures, which are those of the report.

import { ofRun } from "./api.js";
import { at, h, marked, parseSvg, show } from "./shared/dom.js";
import { get } from "./shared/requests.js";
import { bindUnits } from "./summary.js";

const NO_STEP = { bottleneck: "", about: "", pictures: [] };
let shown = "";

/** Load the pictures when the run has stored a newer step. */
export function drawStep({ run_id: id, step_round: round }) {
  const key = JSON.stringify([id, round]);
  if (key === shown) return;
  if (JSON.parse(shown || "[]")[0] !== id || round === null) drawPictures(NO_STEP);
  shown = key;
  if (round !== null) get(ofRun(id, "step")).then((found) => key === shown && drawPictures(found), () => { shown = ""; });
}

function drawPictures({ bottleneck, about, pictures }) {
  show(at("step"), pictures.length > 0);
  show(at("limit"), Boolean(bottleneck));
  const sentence = bindUnits(bottleneck), split = sentence.indexOf(":") + 1;
  at("step-bottleneck").replaceChildren(h("strong", {}, sentence.slice(0, split)), h("span", {}, sentence.slice(split)));
  at("step-words").replaceChildren(...marked(about));
  const details = pictures.filter((picture) => picture.is_detail);
  at("step-pictures").replaceChildren(...pictures.filter((picture) => !picture.is_detail).map(drawPicture));
  at("step-details").replaceChildren(...details.map(drawPicture));
  show(at("step-details").parentNode, details.length > 0);
}

function drawPicture({ title, drawings, is_wide: isWide }) {
  return h("figure", { class: `drawn ${isWide ? "full" : ""}` }, h("h3", {}, title), ...Object.entries(drawings).map(([width, svg]) => h("div", { class: width }, parseSvg(svg))));
}
