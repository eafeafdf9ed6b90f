// A command for a terminal, with a button that copies it.

import { h, text } from "./shared/dom.js";

/** words: what the command does. */
export const drawCommand = (command, words) => h("div", { class: "command" }, h("pre", {}, h("code", {}, command)), copier(command, words));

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
