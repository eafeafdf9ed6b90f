// "Add a board": the line that installs a worker on a board, or what to change before there can be one.

import { post } from "./shared/requests.js";
import { at, h, show, text } from "./shared/dom.js";

let names = [], dataName = "";

/** Show the button to operators. */
export function offerInvitation(boards, may) {
  names = boards.map((board) => board.name);
  dataName = boards.flatMap((board) => Object.keys(board.data ?? {}))[0] ?? "camera";
  show(at("add"), may);
}

at("add").onclick = () => {
  clearAnswer();
  at("invite-name").value = freeName();
  at("invite-data").value = dataName;
  at("invite").showModal();
  at("invite-name").select();
};

at("invite-close").onclick = () => at("invite").close();

at("invite-upgrade").onclick = () => showAnswer("api/workers/upgrade");

at("invite-form").onsubmit = (event) => {
  event.preventDefault();
  const folder = at("invite-folder").value.trim();
  const options = new URLSearchParams({ data: folder && `${at("invite-data").value}=${folder}`, extra: at("invite-extra").value, serve: at("invite-serve").value,
    camera: at("invite-camera").value.trim(), page: at("invite-page").value });
  showAnswer(`api/workers/${encodeURIComponent(at("invite-name").value)}/invite?${options}`);
};

function clearAnswer() {
  for (const id of ["invite-error", "invite-problem", "invite-steps"]) at(id).replaceChildren();
}

async function showAnswer(path) {
  clearAnswer();
  try {
    const { steps, problem } = await post(path);
    at("invite-problem").replaceChildren(...problem.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part)));
    at("invite-steps").replaceChildren(...steps.map(({ words, command }) => h("li", {}, words, h("div", {}, h("pre", {}, h("code", {}, command)), copier(command, words)))));
    at("invite-close").scrollIntoView({ block: "nearest" });
  } catch (error) {
    text(at("invite-error"), error.message);
  }
}

/** The name after the last one with a number, such as board-3. Compose needs the names worker-N for its containers. */
function freeName() {
  const numbers = names.filter((name) => !name.startsWith("worker-")).map((name) => /^(.*?)(\d+)$/.exec(name)).filter(Boolean);
  const last = numbers.sort((a, b) => Number(a[2]) - Number(b[2])).at(-1);
  return last ? `${last[1]}${Number(last[2]) + 1}` : "board-1";
}

function copier(command, words) {
  const button = h("button", { type: "button", class: "small", "aria-label": `Copy: ${words}`, onclick: async () => {
    await copy(command, button.previousSibling);
    text(button, "Copied");
    setTimeout(() => text(button, "Copy"), 2000);
  } }, "Copy");
  return button;
}

/** Copy a text. Without HTTPS, browsers only copy what is selected. */
async function copy(command, node) {
  if (navigator.clipboard) return navigator.clipboard.writeText(command);
  getSelection().selectAllChildren(node);
  document.execCommand("copy");
}
