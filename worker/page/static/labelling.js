// The waiting frames, or the examples of a class: select some, and give them a class.

import { hasUnsaved, send } from "./changes.js";
import { attempt } from "./shared/actions.js";
import { at, h, redraw, show, text } from "./shared/dom.js";
import { isOperator } from "./shared/session.js";
import { toast } from "./shared/shell.js";
import { Tile } from "./tile.js";

const ALL = "", UNKNOWN = "?";
const tiles = new Map(), selected = new Set();
/** Frames whose change is on its way. They stay in sight until it is stored, but the next key finds the next frame. */
const saving = new Set();
let board = null, filter = ALL, anchor = null, cursor = null;
/** Whether the page has selected the next frame by itself. A tap on another frame then replaces it. */
let isSuggested = false;

const guessOf = (frame) => frame.guess?.classes?.[0].class;
const groupOf = (frame) => (frame.guess?.unknown ? UNKNOWN : guessOf(frame) && `=${guessOf(frame)}`);
const listShown = () => board.frames.filter((frame) => filter === ALL || groupOf(frame) === filter);
const listSelectable = () => listShown().filter((frame) => !saving.has(frame.name));
const listSelected = () => listSelectable().filter((frame) => selected.has(frame.name));

// -- drawing

export function drawFrames(newest) {
  if (newest.view.class !== board?.view.class) filter = ALL;
  board = newest;
  draw();
}

function draw() {
  drawFilters();
  const shown = listShown(), names = new Set(shown.map((frame) => frame.name)), chosen = listSelected();
  for (const name of selected) if (!names.has(name)) selected.delete(name);
  drawTiles(shown, names);
  text(at("waiting"), board.view.total);
  show(at("full"), Boolean(board.camera) && !board.view.class && board.waiting >= board.max_waiting);
  text(at("full"), `While ${board.max_waiting} frames wait, only those of a new scene are kept, in place of others. Label or discard some.`);
  show(at("none"), !shown.length);
  text(at("none"), describeNone());
  show(at("all"), shown.length > 0);
  text(at("all"), chosen.length && chosen.length === listSelectable().length ? "Select none" : "Select all");
  show(at("accept"), chosen.some(guessOf));
  at("dock").classList.toggle("ready", chosen.length > 0);
  at("dock").classList.toggle("resting", !chosen.length && shown.length > 0 && board.classes.length > 0);
  text(at("selected"), chosen.length ? `${chosen.length} selected` : board.classes.length ? `Select ${board.view.class ? "examples to correct" : "frames to label"}` : "Add your classes first");
  show(at("discard"), chosen.length > 0);
  text(at("discard"), board.view.class ? "Delete" : "Discard");
  const step = board.last_step;
  show(at("undo"), Boolean(step));
  if (step) text(at("undo"), `Undo: ${describeStep(step)}`);
  redraw(at("classes"), board.classes, () => board.classes.map(({ name, examples, key }) => h("button",
    { type: "button", "data-key": name, "aria-label": `Label as ${name}`, title: `${name}: ${examples} examples on this board`, onclick: () => label(listSelected(), name) },
    key ? h("kbd", {}, key) : null, h("span", {}, name), h("small", {}, examples))));
}

function describeNone() {
  if (board.view.class) return "This board has no example of this class.";
  return `No frame waits. Frames appear here when ${board.model ? "the model is unsure of them" : "the scene changes"}.`;
}

function describeStep({ kind, frames, class: name }) {
  const words = { discard: `${frames} discarded`, delete: `${frames} deleted`, "rename-class": `renamed to ${name}`, "delete-class": `${name} deleted` };
  return words[kind] ?? `${frames} as ${name}`;
}

function drawFilters() {
  const counts = new Map();
  for (const group of board.frames.map(groupOf).filter(Boolean)) counts.set(group, (counts.get(group) ?? 0) + 1);
  if (!counts.has(filter)) filter = ALL;
  const groups = [...counts].sort(([a], [b]) => (b === UNKNOWN) - (a === UNKNOWN) || a.localeCompare(b));
  const chips = groups.length ? [[ALL, board.frames.length], ...groups] : [];
  redraw(at("filters"), [chips, filter], () => chips.map(([group, count]) => h("button",
    { type: "button", "data-key": group, "aria-pressed": String(group === filter), onclick: () => { filter = group; draw(); } },
    { [ALL]: "All", [UNKNOWN]: "Unknown" }[group] ?? group.slice(1), h("small", {}, count))));
}

/** Tiles stay while their frames wait, so that no image is loaded twice and the focus stays. */
function drawTiles(shown, names) {
  const waiting = new Set(board.frames.map((frame) => frame.name));
  for (const [name, tile] of tiles) {
    if (!names.has(name)) tile.node.remove();
    if (!waiting.has(name)) tiles.delete(name);
  }
  // Tab passes the frames in one stop, and the arrow keys move among them. A viewer selects none, and has only Tab.
  const tabStop = names.has(cursor) ? cursor : shown[0]?.name, mayLabel = isOperator();
  let next = at("frames").firstChild;
  for (const frame of shown) {
    if (!tiles.has(frame.name)) tiles.set(frame.name, new Tile(frame.name, board.view.class, pick, (one) => label([one], guessOf(one))));
    const tile = tiles.get(frame.name);
    tile.draw(frame, { isSelected: selected.has(frame.name), isSaving: saving.has(frame.name), isTabStop: frame.name === tabStop || !mayLabel, mayLabel });
    if (tile.node === next) next = next.nextSibling;
    else at("frames").insertBefore(tile.node, next);
  }
}

// -- selecting

function selectRange(to) {
  const names = listSelectable().map((frame) => frame.name), end = names.indexOf(to), start = names.includes(anchor) ? names.indexOf(anchor) : end;
  for (const name of names.slice(Math.min(start, end), Math.max(start, end) + 1)) selected.add(name);
}

function pick(name, event) {
  if (!isOperator() || saving.has(name)) return;
  if (event.shiftKey) selectRange(name);
  else {
    if (isSuggested && !selected.has(name)) selected.clear();
    if (!selected.delete(name)) selected.add(name);
    anchor = name;
  }
  [cursor, isSuggested] = [name, false];
  draw();
}

function moveTo(name, extend = false) {
  selected.clear();
  if (!extend) anchor = name;
  selectRange(name);
  [cursor, isSuggested] = [name, !extend];
  draw();
  tiles.get(name).focus();
}

function moveBy(step, extend) {
  const names = listSelectable().map((frame) => frame.name), now = selected.size ? names.indexOf(cursor) : -1;
  if (names.length) moveTo(names[now < 0 ? 0 : Math.min(names.length - 1, Math.max(0, now + step))], extend);
}

/** Select a frame and bring it into sight. Returns whether the page has it. */
export function suggestFrame(name) {
  filter = ALL;
  const isThere = listSelectable().some((frame) => frame.name === name);
  if (isThere) moveTo(name);
  return isThere;
}

function selectAll(wanted) {
  selected.clear();
  if (wanted) for (const frame of listSelectable()) selected.add(frame.name);
  isSuggested = false;
  draw();
}

// -- changing

const move = attempt(async (what, frames, fields = {}) => {
  if (!frames.length) return toast("Select frames first.");
  const names = frames.map((frame) => frame.name), selectable = listSelectable();
  const next = selected.size === 1 && selected.has(names[0]) && selectable[selectable.indexOf(frames[0]) + 1];
  for (const name of names) {
    saving.add(name);
    selected.delete(name);
  }
  if (next) moveTo(next.name); else draw();
  try {
    await send(what, { frames: names, ...fields });
  } finally {
    for (const name of names) saving.delete(name);
    draw();
  }
});

const label = (frames, name) => move(board.view.class ? "relabel" : "label", frames, { class: name });
const discard = () => move(board.view.class ? "delete" : "discard", listSelected());
/** After quick keys, the last step is known only when their changes are stored. */
const undo = attempt(() => (board.last_step || hasUnsaved()) && send("undo", () => ({ number: board.last_step?.number ?? 0 })));

function acceptGuesses() {
  const frames = listSelected();
  for (const name of new Set(frames.map(guessOf).filter(Boolean))) label(frames.filter((frame) => guessOf(frame) === name), name);
}

function findAction({ key, code, shiftKey, ctrlKey, metaKey }) {
  const letters = { a: () => selectAll(true), z: undo };
  if (ctrlKey || metaKey) return letters[key];
  const columns = getComputedStyle(at("frames")).gridTemplateColumns.split(" ").length;
  const step = { ArrowLeft: -1, ArrowRight: 1, ...(selected.size && { ArrowUp: -columns, ArrowDown: columns }) }[key];
  if (step) return () => moveBy(step, shiftKey);
  const chosen = board.classes.find((one) => one.key === code.replace(/^(Digit|Numpad)/, ""));
  if (chosen) return () => label(listSelected(), chosen.name);
  return { ...letters, g: acceptGuesses, x: discard, delete: discard, escape: () => selectAll(false) }[key.toLowerCase()];
}

function pressKey(event) {
  if (!isOperator() || at("board").hidden || event.altKey || event.target === at("shown") || event.defaultPrevented || document.querySelector("dialog[open]")) return;
  const action = findAction(event);
  if (!action) return;
  event.preventDefault();
  if (!event.repeat || event.key.startsWith("Arrow")) action(); // a key that is held must not label frame after frame
}

export function offerLabelling() {
  at("all").onclick = () => selectAll(listSelected().length < listSelectable().length);
  at("accept").onclick = acceptGuesses;
  at("discard").onclick = discard;
  at("undo").onclick = undo;
  addEventListener("keydown", pressKey);
}
