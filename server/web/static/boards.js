// The table of boards: each worker on the aggregator's list, and each open invitation. Former workers come on request.

import { isTroubled } from "./board.js";
import { BoardRow } from "./row.js";
import { at, show, text } from "./shared/dom.js";
import { countStates } from "./state.js";

const FIRST_ROWS = 10;
const rows = new Map();
let showsAll = false, showsFormer = false;

/**
 * Draw the table. Rows are reused, so that the focus and open details are kept.
 *
 * all: from `Fleet.join`. state: the shown run, or null. actions: see `listActions`; null for viewers.
 */
export function drawBoards(all, state, actions) {
  const listed = all.filter((member) => member.state !== "former"), former = all.length - listed.length;
  const members = showsFormer ? all : listed, isLong = members.length > FIRST_ROWS;
  text(at("boards-words"), countStates(listed));
  show(at("boards-none"), !members.length);
  at("add").classList.toggle("primary", !listed.length);
  show(at("boards-former"), former > 0);
  text(at("boards-former"), `${showsFormer ? "Hide" : "Show"} ${former} former ${former === 1 ? "worker" : "workers"}`);
  at("boards-former").onclick = () => {
    showsFormer = !showsFormer;
    drawBoards(all, state, actions);
  };
  show(at("workers"), members.length > 0);
  show(at("boards-all"), isLong);
  text(at("boards-all"), showsAll ? "Show fewer" : `Show all ${members.length}`);
  at("boards-all").onclick = () => {
    showsAll = !showsAll;
    drawBoards(all, state, actions);
  };
  const keys = new Set(members.map((member) => member.key));
  for (const key of rows.keys()) if (!keys.has(key)) rows.delete(key);
  // A long table begins with the rows that an operator looks for.
  const rank = (member) => (member.invitation ? 0 : isTroubled(member, state) ? 1 : 2);
  const ordered = isLong ? members.toSorted((a, b) => rank(a) - rank(b)) : members;
  const drawn = (showsAll ? ordered : ordered.slice(0, FIRST_ROWS)).map((member) => {
    if (!rows.has(member.key)) rows.set(member.key, new BoardRow(member.name));
    return rows.get(member.key).fill(member, state, actions);
  });
  place(at("workers"), [at("workers").tHead, ...drawn]);
}

function place(box, nodes) {
  if (nodes.length !== box.children.length || nodes.some((node, i) => box.children[i] !== node)) box.replaceChildren(...nodes);
}
