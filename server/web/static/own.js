// Runs on private data.

import { BALANCED, count, day, MISSING, percent, quality, scoreName } from "./shared/format.js";

const MAX_CLASSES = 10, MAX_NAMES = 5, ENDLESS_ROUNDS = 10_000, MIN_SCORED = 10;

/** A sentence on the private data of a run; empty if it has none. */
export function describeData({ data }) {
  if (!data) return "";
  const names = data.classes.slice(0, MAX_CLASSES), more = data.classes.length - names.length;
  return `Trains on the workers’ data ${data.name}${names.length ? `, with ${data.classes.length} classes: ${names.join(", ")}${more ? ` and ${more} more` : ""}` : ""}.`;
}

/** Figures for a board's row: its examples in a run, and its score of the newest model on the held-out ones. */
export function ownFigures({ run }, name, board) {
  const { headline, standing } = run, own = run.data?.workers.find((one) => one.name === name);
  if (!own) return [];
  const faults = [["unreadable", own.unreadable], ["other classes", own.other_classes]].filter(([, n]) => n).map(([label, n]) => [label, count(n), "counted", "", "warn"]);
  return [
    describeScore(headline, own, run, board), ...faults, ["examples", count(own.examples), "counted"],
    ...(standing ? [["new examples", count(countNew(run, board)), "counted"], ["drift", change(standing.drift[name]?.[headline], headline), "measured"]] : []),
    ["held out", count(own.held_out), "counted"], ["balanced", percent(own.scores[BALANCED]), "measured"], ["weight", percent(own.share), "counted"],
  ];
}

/** A held-out score says little about a scene that has changed since, and little if it is of a few examples. */
function describeScore(name, own, run, board) {
  const score = quality(name)(own.scores[name] ?? null), label = scoreName(name);
  if (score === MISSING) return [label, score];
  if (board?.many_unknown && board.models?.some((model) => model.data === run.data.name)) return [label, "outdated", "measured", `was ${score}`, "warn"];
  return [label, score, "measured", own.held_out > 0 && own.held_out < MIN_SCORED && `of only ${own.held_out}`];
}

function change(value, headline) {
  if (value === undefined) return MISSING;
  return (value < 0 ? "−" : "+") + (headline === "accuracy" ? `${(100 * Math.abs(value)).toFixed(1)} points` : quality(headline)(Math.abs(value)));
}

/** The examples of a board that wait for the next burst; null if that is not known. */
function countNew({ data, standing }, board) {
  const now = board?.data[data?.name];
  return now ? Math.max(0, now + board.deleted[data.name] - (standing?.examples_used[board.name] ?? 0)) : null;
}

/** The conditions of a wait, of a run or of its event; empty if it waits for the user. */
export const until = (wait) => [
  wait.until_examples && "the workers have enough new examples",
  wait.until_unix_s && `it is ${day(wait.until_unix_s)}`,
  wait.until_workers && `${wait.until_workers} of the workers can train`,
  wait.until_upgraded && "the refused workers are upgraded",
].filter(Boolean).join(" and ");

/** A run's state for people. A standing run that continues by itself is `standing`, or after an error `stalled`. */
export const conditionOf = ({ state, standing, waits, reason }) => (state === "paused" && standing && waits ? (reason ? "stalled" : "standing") : state);

/** The same from the view of a run. */
export const entryOf = (run) => ({ state: run.state, standing: Boolean(run.standing), waits: until(run), reason: run.reason || run.fault });

/** Whether a standing run is not meant to reach its last round. */
export const isEndless = (standing, rounds) => Boolean(standing) && rounds >= ENDLESS_ROUNDS;

/** What the shown run waits for; empty if it waits for nothing. */
export function waitsFor({ run, events }, boards, runs) {
  if (run.state === "waiting") return describeQueue(run, events, runs);
  if (run.fault && run.until_unix_s) return `Tries again by itself, not before ${day(run.until_unix_s)}.`;
  if (!run.until_examples) return until(run) && `Waits until ${until(run)}.`;
  const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);
  const needed = run.until_examples - sum(Object.values(run.standing?.examples_used ?? {})), counts = boards.map((board) => countNew(run, board)).filter((n) => n !== null);
  const have = counts.length ? ` The workers have ${count(sum(counts))} of them.` : "", due = run.until_unix_s ? ` Not before ${day(run.until_unix_s)}.` : "";
  return `Waits for ${count(needed)} new examples.${have}${due}`;
}

/** The event with the workers that a run has so far, while it waits for more. */
function findAwaited(events) {
  const newest = events.findLast((event) => ["workers_awaited", "run_resumed", "run_started"].includes(event.kind));
  return newest?.kind === "workers_awaited" ? newest : null;
}

/** Whether the shown run waits for more workers, and could train with those that it has. */
export const lacksWorkers = ({ run, events }) => run.state === "waiting" && Boolean(findAwaited(events)?.joined);

function describeQueue(run, events, runs) {
  const training = runs.find((other) => other.run_id !== run.run_id && ["running", "pausing"].includes(other.state));
  if (training) return `Waits in the queue until ${training.run_id} pauses or ends.`;
  const newest = findAwaited(events);
  if (!newest) return "Waits in the queue.";
  const joined = newest.joined ?? [], have = joined.length ? `So far it has ${joined.slice(0, MAX_NAMES).join(", ")}${joined.length > MAX_NAMES ? ` and ${joined.length - MAX_NAMES} more` : ""}.` : "So far it has none.";
  return joined.length < newest.wanted ? `Waits for ${newest.wanted} ${newest.wanted === 1 ? "worker" : "workers"}${run.data ? ` with the data ${run.data.name}` : ""}. ${have}` : "";
}

/** The current model of a standing run; empty for other runs. */
export function inUse({ standing }) {
  if (!standing?.model_since_unix_s) return "";
  const refused = standing.models_refused ? ` · ${standing.models_refused} refused so far` : "";
  return `Current model: round ${standing.model_round} since ${day(standing.model_since_unix_s)}${refused}`;
}
