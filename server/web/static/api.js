// Requests about runs, and the stream of events, which continues after a lost connection.

import { getFile } from "./shared/requests.js";

const RETRY_MS = 1500;

/** Save a file that the aggregator must make first. A plain link could not show why it failed. */
export const download = async (path, name) => saveBlob(await getFile(path), name);

/** Let the browser save data as a file. */
export function saveBlob(blob, name) {
  const href = URL.createObjectURL(blob);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

export const ofRun = (id, what) => `api/runs/${encodeURIComponent(id)}/${what}`;

/**
 * Follow a run. `told` has a function for each kind of message (news, boards, end) and `state` ("live", "lost", "over").
 * Returns two functions: `end`, and `catchUp`, which gets what has happened to a run after its stream was over.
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
  return {
    end() {
      over = true;
      clearTimeout(timer);
      source.close();
    },
    catchUp() {
      over = false;
      open();
    },
  };
}
