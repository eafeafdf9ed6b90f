// The boards: each worker that has joined or is in the shown run, each open invitation, and what needs care.

import { BoardCard } from "./card.js";
import { BoardRow, drawHead } from "./list.js";
import { at, h, marked, redraw, show, text } from "./shared/dom.js";
import { inWords } from "./state.js";

const MOST_CARDS = 10;
const views = new Map();

/**
 * Draw cards, or the list if there are many. Both are reused, so that the focus and open details are kept.
 *
 * members: from `Fleet.join`. state: the shown run, or null. actions: see `listActions`; null for viewers.
 */
export function drawBoards(members, state, actions) {
  const counts = {}, isList = members.length > MOST_CARDS;
  for (const member of members) counts[member.state] = (counts[member.state] ?? 0) + 1;
  text(at("boards-words"), Object.entries(counts).map(([name, n]) => `${n} ${inWords(name)}`).join(" · "));
  show(at("boards-none"), !members.length);
  show(at("boards-list"), isList);
  const keys = new Set(members.map((member) => member.key));
  for (const key of views.keys()) if (!keys.has(key)) views.delete(key);
  const drawn = members.flatMap((member) => {
    if (!views.has(member.key)) views.set(member.key, new BoardRow(member.name, new BoardCard(member.name)));
    const row = views.get(member.key);
    return isList ? row.fill(member, state, actions) : row.card.fill(member, state, actions);
  });
  redraw(at("boards-head"), true, drawHead);
  place(at("boards-rows"), isList ? drawn : []);
  place(at("workers"), isList ? [] : drawn);
}

function place(box, nodes) {
  if (nodes.length !== box.children.length || nodes.some((node, i) => box.children[i] !== node)) box.replaceChildren(...nodes);
}

/** The strip on top: a line for each thing that needs care; none if all is well. */
export function drawAttention(lines) {
  show(at("attention"), lines.length > 0);
  redraw(at("attention-list"), lines, () => lines.map(({ severity, summary, detail, action }) => h("li", { class: severity }, h("strong", {}, summary), detail ? h("span", { class: "detail" }, `${detail}. `) : null, h("span", {}, ...marked(action)))));
}
