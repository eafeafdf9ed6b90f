// How a page acts on the user's word: once for each press, after a question if it is final, and with its error shown.

import { h, marked } from "./dom.js";
import { get } from "./requests.js";
import { toast } from "./shell.js";

const DOUBLE_TAP_MS = 400, DOUBLE_TAP_PIXELS = 24;

/**
 * Let a double click, a double tap and a held Enter key count as one press.
 *
 * The first press changes the page, so the second one would hit the next frame, another button, or a dialog's answer.
 * Controls of the class "repeats" change nothing that is stored, and take each press.
 */
export function ignoreRepeatedPresses() {
  let lastTap = null, isDoubleTap = false;
  const drop = (event) => {
    event.preventDefault();
    event.stopPropagation();
  };
  addEventListener("pointerdown", (down) => { // not all browsers count the taps of a finger
    const isNear = lastTap && Math.hypot(down.clientX - lastTap.clientX, down.clientY - lastTap.clientY) < DOUBLE_TAP_PIXELS;
    isDoubleTap = Boolean(isNear) && down.timeStamp - lastTap.timeStamp < DOUBLE_TAP_MS;
    lastTap = down.pointerType === "touch" ? down : null;
  }, true);
  addEventListener("click", (click) => {
    const isRepeated = click.detail > 1 || (click.detail === 1 && isDoubleTap);
    if (isRepeated && click.target.closest("a, button, tr")?.matches(":not(.repeats)")) drop(click);
  }, true);
  addEventListener("keydown", (key) => key.repeat && key.key === "Enter" && !key.target.matches("textarea") && drop(key), true);
}

/** A handler that does some work, and shows its error as a message. */
export const attempt = (work) => async (...values) => {
  try {
    await work(...values);
  } catch (error) {
    toast(error.message);
  }
};

/** Let a form do some work, one at a time. Its error goes into the form's alert. */
export function onSubmit(form, work) {
  const alert = form.querySelector("[role=alert]");
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (form.getAttribute("aria-busy")) return;
    form.setAttribute("aria-busy", "true");
    alert.replaceChildren();
    try {
      await work();
    } catch (error) {
      if (form.checkVisibility()) alert.replaceChildren(...marked(error.message));
      else toast(error.message);
    } finally {
      form.removeAttribute("aria-busy");
    }
  };
}

/** Show a dialog. Returns the value of the button that has closed it. */
function showDialog(title, content, buttons) {
  const dialog = h("dialog", { id: "ask", "aria-labelledby": "ask-title", "aria-describedby": "ask-words" },
    h("form", { method: "dialog" }, h("h2", { id: "ask-title" }, title), h("div", { id: "ask-words" }, ...content), h("menu", {}, ...buttons)));
  document.getElementById("ask")?.remove();
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue), { once: true }));
}

/**
 * Show what the server says an action will do, and after a yes do `work(choice)`. If it has no question, the work follows at once.
 *
 * The caller binds `work` to the object that `effectPath` names.
 */
export const confirmThen = attempt(async (effectPath, work) => {
  const { title, paragraphs, choices } = await get(effectPath);
  if (!paragraphs.length) return work({});
  const drawChoice = ({ label }, i) => h("button", { value: i, ...(i === choices.length - 1 && { id: "ask-yes", class: "danger" }) }, label);
  const buttons = [h("button", { value: "no" }, "Cancel"), ...choices.map(drawChoice)];
  const choice = choices[await showDialog(title, paragraphs.map((words) => h("p", {}, ...marked(words))), buttons)];
  if (choice) await work(choice);
});

/** Show a result that stays until the user has read it. */
export const tell = (title, ...content) => showDialog(title, content, [h("button", { class: "primary" }, "Close")]);
