// Chooses what the tiles show: the waiting frames or the examples of a class, and which page of them.

import { at, h, redraw, show, text } from "./shared/dom.js";
import { toast } from "./shared/shell.js";

const WAITING = "";
let board = null;
let wanted = { class: WAITING, offset: 0 };

/** The query of `api/board`. */
export const describeView = () => new URLSearchParams(wanted);

export function drawReview(newest) {
  board = newest;
  const { class: name, offset, total, page_size: pageSize } = board.view;
  const names = board.classes.map((one) => one.name);
  if (!names.includes(wanted.class)) wanted.class = WAITING;
  redraw(at("shown"), [names, wanted.class], () => [
    h("option", { value: WAITING }, "Waiting frames"),
    ...names.map((one) => h("option", { value: one, selected: one === wanted.class }, `Class ${one}`)),
  ]);
  show(at("review"), Boolean(name));
  text(at("order"), describeOrder(board));
  show(at("pages"), total > pageSize);
  text(at("page-words"), `${offset + 1}–${offset + board.frames.length} of ${total}`);
  at("page-back").disabled = offset === 0;
  at("page-on").disabled = offset + pageSize >= total;
}

function describeOrder({ view, classes }) {
  if (!classes.some((one) => one.name === view.class && one.in_model)) return "No model knows this class yet, so they are in the order of their names.";
  return view.guessed < view.total ? `The model has checked ${view.guessed} of ${view.total}, so the order may still change.` : "Those that the model doubts most come first.";
}

export function offerReview(change, refresh) {
  const choose = (name, offset = 0) => {
    wanted = { class: name, offset };
    refresh();
  };
  const turn = (pages) => choose(wanted.class, Math.max(0, board.view.offset + pages * board.view.page_size));
  at("shown").onchange = () => {
    choose(at("shown").value);
    if (at("shown").matches(":hover")) at("shown").blur(); // after a choice with the mouse, the keys label again
  };
  at("page-back").onclick = () => turn(-1);
  at("page-on").onclick = () => turn(1);
  at("add").onclick = () => askForName("Add", "", (name) => change("classes", { class: name }));
  at("rename").onclick = () => {
    const old = board.view.class;
    askForName("Rename", old, (name) => change("rename-class", { class: old, name }).then(() => choose(name.trim().normalize())));
  };
  at("delete-class").onclick = () => {
    const { class: name, total } = board.view;
    if (confirm(`Delete the class ${name} and its examples (${total}) on this board?`)) change("delete-class", { class: name }).then(() => choose(WAITING), (error) => toast(error.message));
  };
  at("new-class-close").onclick = () => at("new-class").close();
}

function askForName(verb, name, send) {
  text(at("new-class-title"), `${verb} a class`);
  text(at("new-class-send"), verb);
  text(at("new-class-error"), "");
  show(at("new-class-run"), Boolean(board.model));
  at("new-class-name").value = name;
  at("new-class-form").onsubmit = (event) => {
    event.preventDefault();
    send(at("new-class-name").value).then(() => at("new-class").close(), (error) => text(at("new-class-error"), error.message));
  };
  at("new-class").showModal();
}
