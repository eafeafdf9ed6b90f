// Requests about runs, and the stream of events, which continues after a lost connection.

import { answer } from "./shared/requests.js";

const RETRY_MS = 1500;

/** Save a file that the aggregator must make first. A plain link could not show why it failed. */
export async function download(path, name) {
  const response = await fetch(path);
  if (!response.ok) await answer(response);
  saveBlob(await response.blob(), name);
}

/** Let the browser save data as a file. */
export function saveBlob(blob, name) {
  const href = URL.createObjectURL(blob);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

export const ofRun = (id, what) => `api/runs/${encodeURIComponent(id)}/${what}`;

/**
 * Follow a run. `told` has a function for each kind of message (news, boards, end) and `state` ("live", "lost").
 * Returns a function that ends it.
 */
export function follow(id, told) {
  let source = null, last = "", timer = 0, over = false;
  const open = () => {
    source = new EventSource(ofRun(id, "events") + (last ? `?after=${encodeURIComponent(last)}` : ""));
    source.onopen = () => told.state("live");
    source.onerror = () => {
      if (over) return;
      told.state("lost");
      source.close(); // reconnect below, with the id of the last message
      clearTimeout(timer);
      timer = setTimeout(open, RETRY_MS);
    };
    const hear = (kind) => source.addEventListener(kind, (message) => {
      if (message.lastEventId) last = message.lastEventId;
      told[kind](JSON.parse(message.data));
    });
    ["news", "events", "boards"].forEach(hear);
    source.addEventListener("end", () => {
      over = true;
      source.close();
      told.state("over");
    });
  };
  open();
  return () => {
    over = true;
    clearTimeout(timer);
    source.close();
  };
}
