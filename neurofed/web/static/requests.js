// Requests to the page's server. All addresses are relative, so that a page works below a path of a reverse proxy.

/** Time limits: of a look at the server's state, of other requests, and of those that run a model. */
export const SHORT_MS = 10_000, USUAL_MS = 60_000, LONG_MS = 900_000;
/** With these, a reverse proxy says that the server behind it is gone. */
const GATEWAY_STATUSES = [502, 503, 504];
const pending = new Map();
let unanswered = null;

/** What the page calls its server: "aggregator" or "worker". */
export const SERVER = document.body.dataset.server;

/** The server has answered with an error. */
export class Refused extends Error {
  constructor(status, words) {
    super(words);
    this.status = status;
  }
}

/** The server cannot be reached, or its answer has not come in time. */
export class Unanswered extends Error {}

/** Returns the result of `read(response)`. The time limit includes the body. */
async function request(path, options, limitMs, read = (response) => response.json()) {
  const aborter = new AbortController(), timer = setTimeout(() => aborter.abort(), limitMs);
  options.signal?.addEventListener("abort", () => aborter.abort());
  try {
    const response = await fetch(path, { ...options, cache: "no-store", signal: aborter.signal });
    if (response.ok) return await read(response);
    const { error } = await response.json().catch(() => ({}));
    if (error || !GATEWAY_STATUSES.includes(response.status)) throw new Refused(response.status, error ?? `the ${SERVER} answered with status ${response.status}`);
  } catch (error) {
    if (error instanceof Refused) throw error;
  } finally {
    clearTimeout(timer);
  }
  throw new Unanswered(`The ${SERVER} does not answer.`);
}

export const get = (path, limitMs = USUAL_MS) => request(path, {}, limitMs);

export const getFile = (path) => request(path, {}, LONG_MS, (response) => response.blob());

/** A request with a body that changes nothing. `signal` can withdraw it. */
export const post = (path, body, limitMs = USUAL_MS, signal = null) => request(path, { method: "POST", body, signal, headers: { "X-NeuroFed": "1" } }, limitMs);

/** A request that changes something, and does so once. While it is on its way, an equal one only shares its answer. */
export function change(path, body = "", limitMs = USUAL_MS) {
  const signature = `${path} ${body}`;
  if (!pending.has(signature)) pending.set(signature, sendChange(signature, path, body, limitMs).finally(() => pending.delete(signature)));
  return pending.get(signature);
}

/** A change without an answer may have been made. If it is sent again, it has the same key, so the server repeats only its answer. */
async function sendChange(signature, path, body, limitMs) {
  const key = unanswered?.signature === signature ? unanswered.key : crypto.getRandomValues(new Uint32Array(4)).join("-");
  unanswered = null;
  try {
    return await request(path, { method: "POST", body, headers: { "X-NeuroFed": "1", "Idempotency-Key": key } }, limitMs);
  } catch (error) {
    if (!(error instanceof Unanswered)) throw error;
    unanswered = { signature, key };
    throw new Unanswered(`${error.message} This change may not be stored. It is safe to try it again.`);
  }
}

const sessionPath = () => `api/session?path=${encodeURIComponent(new URL(".", location).pathname)}`;

export const logIn = (token) => post(sessionPath(), token);

export const logOut = () => request(sessionPath(), { method: "DELETE", headers: { "X-NeuroFed": "1" } }, SHORT_MS);
