// Chooses what the tiles show: the waiting frames or the examples of a class, and which page of them.

import { send } from "./changes.js";
import { confirmThen, onSubmit } from "./shared/actions.js";
import { at, h, redraw, show, text } from "./shared/dom.js";
import { refresh } from "./shared/session.js";

const WAITING = "";
let board = null;

/** The query of `api/board`. It is the fragment of the page's address, so that Back, a reload and links keep the view. */
export const describeView = () => new URLSearchParams(location.hash.slice(1)).toString();

function choose(name, offset = 0) {
  const view = new URLSearchParams({ ...(name && { class: name }), ...(offset && { offset }) }).toString();
  if (view !== describeView()) history.pushState(null, "", `#${view}`);
  return refresh();
}

export const showWaiting = () => board.view.class && choose(WAITING);

export function drawReview(newest) {
  board = newest;
  const { class: name, offset, total, page_size: pageSize } = board.view;
  const names = board.classes.map((one) => one.name);
  redraw(at("shown"), [names, name], () => [
    h("option", { value: WAITING }, "Waiting frames"),
    ...names.map((one) => h("option", { value: one, selected: one === name }, `Class ${one}`)),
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

export function offerReview() {
  const turn = (pages) => choose(board.view.class, Math.max(0, board.view.offset + pages * board.view.page_size));
  addEventListener("popstate", refresh);
  at("shown").onchange = () => {
    choose(at("shown").value);
    if (at("shown").matches(":hover")) at("shown").blur(); // after a choice with the mouse, the keys label again
  };
  at("page-back").onclick = () => turn(-1);
  at("page-on").onclick = () => turn(1);
  at("add").onclick = () => askForName("Add a class", "Add", "", (name) => send("classes", { class: name }));
  at("rename").onclick = () => {
    const old = board.view.class;
    askForName(`Rename the class ${old}`, "Rename", old, (name) => send("rename-class", { class: old, name }).then(() => choose(name.trim().normalize())));
  };
  at("delete-class").onclick = () => {
    const fields = { class: board.view.class };
    confirmThen(`api/delete-class/effect?${new URLSearchParams(fields)}`, async () => {
      await send("delete-class", fields);
      await choose(WAITING);
      at("add").focus({ preventScroll: true }); // the pressed button is gone, and the keyboard keeps its place
    });
  };
  at("new-class-close").onclick = () => at("new-class").close();
}

function askForName(title, verb, name, store) {
  text(at("new-class-title"), title);
  text(at("new-class-send"), verb);
  text(at("new-class-error"), "");
  show(at("new-class-run"), Boolean(board.model) && !name);
  at("new-class-name").value = name;
  onSubmit(at("new-class-form"), async () => {
    await store(at("new-class-name").value);
    at("new-class").close();
  });
  at("new-class").showModal();
}
