// The user's changes on their way to the worker. They go one after the other, so that quick keys keep their order.

import { change, SHORT_MS, Unanswered } from "./shared/requests.js";
import { drawConnection, refresh } from "./shared/session.js";

const RETRY_MS = 1000;
let queue = Promise.resolve(), unsaved = 0, lastError = null;

export const hasUnsaved = () => unsaved > 0;

export function describeUnsaved() {
  if (!unsaved) return "";
  return `${unsaved === 1 ? "1 change is" : `${unsaved} changes are`} not stored yet. Keep this page open: it sends ${unsaved === 1 ? "it" : "them"} when the worker is back.`;
}

/**
 * Send a change until the worker answers, and draw the state after it. Returns the answer.
 *
 * `fields` may be a function of the state after the earlier changes. Such a change is dropped if the one before it has failed.
 */
export function send(what, fields) {
  const isQueued = hasUnsaved();
  unsaved += 1;
  drawConnection();
  const done = queue.then(async () => {
    try {
      if (typeof fields === "function" && isQueued && lastError) throw lastError;
      lastError = null;
      return await insist(`api/${what}`, JSON.stringify(typeof fields === "function" ? fields() : fields));
    } catch (error) {
      throw (lastError = error);
    } finally {
      await refresh();
      unsaved -= 1;
      drawConnection();
    }
  });
  queue = done.catch(() => {});
  return done;
}

async function insist(path, body) {
  for (;;) {
    try {
      return await change(path, body, SHORT_MS);
    } catch (error) {
      if (!(error instanceof Unanswered)) throw error;
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
