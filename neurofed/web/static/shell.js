// What each page has around its content: messages, and the theme.

import { at, marked, show } from "./dom.js";

/** Show a message for some seconds. A long one stays longer. */
export function toast(words) {
  at("toast").replaceChildren(...marked(words));
  show(at("toast"), true);
  clearTimeout(toast.timer);
  toast.timer = setTimeout(() => show(at("toast"), false), Math.max(6000, 80 * words.length));
}

/** Set the user's or the system's theme, and let the button "theme" switch it. Calls `changed` each time. */
export function offerThemes(changed = () => {}) {
  const dark = matchMedia("(prefers-color-scheme: dark)"), root = document.documentElement;
  const apply = (name) => { root.dataset.theme = name; changed(); };
  at("theme").onclick = () => {
    apply(root.dataset.theme === "dark" ? "light" : "dark");
    localStorage.setItem("neurofed-theme", root.dataset.theme);
  };
  dark.addEventListener("change", () => apply(dark.matches ? "dark" : "light"));
  apply(localStorage.getItem("neurofed-theme") ?? (dark.matches ? "dark" : "light"));
}
