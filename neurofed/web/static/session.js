// Keeps a page at its server's state: the login, the regular looks at the server, and whether that answers.

import { attempt, ignoreRepeatedPresses, onSubmit } from "./actions.js";
import { at, show, text } from "./dom.js";
import { get, logIn, logOut, Refused, SERVER, SHORT_MS, Unanswered } from "./requests.js";

const LINK_WORDS = { live: "live", lost: "reconnecting", over: "run ended", connecting: "connecting" };
let page = null, session = null, isLost = false, mayHaveChanged = true;
let running = Promise.resolve(), next = null;

export const isOperator = () => session?.role === "operator";

/**
 * Start the page.
 *
 * load: gets the server's state and draws it. everyMs: the time between two looks. describeLink: the state of the connection
 * while the server answers, a key of LINK_WORDS. describeUnsaved: a sentence on the changes that are not stored yet, if any.
 */
export function keepCurrent({ load, everyMs, describeLink = () => "live", describeUnsaved = () => "" }) {
  page = { load, describeLink, describeUnsaved };
  ignoreRepeatedPresses();
  onSubmit(at("login"), async () => {
    await logIn(at("token").value);
    at("token").value = "";
    await refresh();
  });
  at("logout").onclick = attempt(async () => {
    await logOut();
    location.reload();
  });
  addEventListener("beforeunload", (event) => describeUnsaved() && event.preventDefault());
  document.addEventListener("visibilitychange", () => {
    mayHaveChanged = true; // another tab can have logged in with another token
    if (!document.hidden) refresh();
  });
  setInterval(() => document.hidden || !at("login").hidden || refresh(), everyMs);
  refresh();
}

/** Look at the server. The promise ends with a look that began after this call. Looks never overlap, so no old state covers a newer one. */
export function refresh() {
  next ??= running.then(() => {
    next = null;
    running = look().catch(reportError);
    return running;
  });
  return next;
}

async function look() {
  try {
    if (mayHaveChanged) drawSession(await get("api/session", SHORT_MS));
    await page.load();
    isLost = mayHaveChanged = false;
  } catch (error) {
    if (!(error instanceof Refused || error instanceof Unanswered)) throw error;
    mayHaveChanged = true;
    isLost = error.status !== 401;
    if (!isLost) askForToken();
    text(at("lost-cause"), error instanceof Refused ? `The ${SERVER} reports an error: ${error.message}.` : error.message);
  }
  drawConnection();
}

function drawSession(found) {
  session = found;
  show(at("login"), false);
  show(at("account"), found.has_login);
  text(at("role"), found.role);
  if (at("version")) text(at("version"), `NeuroFed ${found.version}`);
}

function askForToken() {
  if (session) return location.reload(); // nothing of what the login has shown may stay
  show(at("login"), true);
  at("token").focus();
}

/** Draw the state of the connection, after it or the unsaved changes may have changed. */
export function drawConnection() {
  const name = isLost ? "lost" : session ? page.describeLink() : "connecting";
  at("link").className = `link ${name}`;
  show(at("link"), at("login").hidden || isLost);
  text(at("link").lastElementChild, LINK_WORDS[name]);
  show(at("lost"), isLost);
  text(at("lost-effect"), page.describeUnsaved() || "This page may be out of date, and keeps trying.");
}
