// The run's result in words. The aggregator writes them, for the page as for the terminal and the report.

import { drawCommand } from "./command.js";
import { at, h, marked, redraw, show, text } from "./shared/dom.js";

/** Keep a number and its unit in one line. */
export const bindUnits = (words) => words.replace(/(\d) (%|dB)/g, "$1\u00a0$2");

/** An item of a list of warnings. */
export const drawWarning = ({ title, text: words }) => h("li", {}, h("strong", {}, title), " ", h("span", {}, ...marked(bindUnits(words))));

export function drawSummary({ summary, guarantee }) {
  const { headline, score, uncertainty, warnings, notes, next_step: next } = summary;
  redraw(at("headline"), [headline, score], () => emphasize(bindUnits(headline), bindUnits(score)));
  text(at("uncertainty"), bindUnits(uncertainty));
  show(at("links"), Boolean(summary.links));
  redraw(at("links"), summary.links, () => marked(bindUnits(summary.links ?? "")));
  show(at("warnings"), warnings.length > 0);
  redraw(at("warnings"), warnings, () => warnings.map(drawWarning));
  text(at("run-privacy"), guarantee ? `Privacy: ${guarantee.meaning} ${guarantee.condition}` : "");
  redraw(at("next-step"), next, () => next && [h("span", {}, ...marked(next.text)), next.command && drawCommand(next.command, next.text)]);
  text(at("notes-titles"), [...notes.map((note) => note.title), "Settings"].join(" · "));
  redraw(at("notes"), notes, () => notes.flatMap((note) => [h("dt", {}, note.title), h("dd", {}, ...marked(bindUnits(note.text)))]));
}

function emphasize(headline, score) {
  if (!score) return headline;
  const start = headline.indexOf(score);
  return [headline.slice(0, start), h("strong", {}, score), headline.slice(start + score.length)];
}
