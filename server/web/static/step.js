// The chip at work. The aggregator draws the pictures, which are those of the report.

import { ofRun } from "./api.js";
import { at, h, marked, show, text } from "./shared/dom.js";
import { get } from "./shared/requests.js";

let shown = "";

/** Load the pictures when the run has stored a newer step. */
export function drawStep({ run_id: id, step_round: round }) {
  const key = JSON.stringify([id, round]);
  if (key === shown) return;
  if (JSON.parse(shown || "[]")[0] !== id || round === null) show(at("step"), false);
  shown = key;
  if (round !== null) get(ofRun(id, "step")).then((found) => key === shown && drawPictures(found), () => { shown = ""; });
}

function drawPictures({ bottleneck, about, pictures }) {
  show(at("step"), pictures.length > 0);
  text(at("step-bottleneck"), bottleneck);
  at("step-words").replaceChildren(...marked(about));
  at("step-pictures").replaceChildren(...pictures.map(({ title, drawings, is_wide: isWide }) => h("figure", { class: `drawn ${isWide ? "full" : ""}` }, h("h3", {}, title),
    ...Object.entries(drawings).map(([width, svg]) => h("div", { class: width }, new DOMParser().parseFromString(svg, "image/svg+xml").documentElement)))));
}
