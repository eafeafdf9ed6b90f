// The state of the run and of the boards, as the aggregator sends it.

const MAX_EVENTS = 400;

export class RunState {
  /** entry: the run in the list of runs. */
  constructor(entry) {
    this.id = entry.run_id;
    this.entry = entry;
    this.link = "connecting"; // the state of its stream
    this.seq = 0;
    this.run = null;
    this.workers = {};
    this.rounds = {};
    this.fresh = []; // events not drawn yet
    this.events = [];
  }

  /** Add a message. Its parts are complete, so adding one twice changes nothing. */
  news(message) {
    if (message.whole) {
      this.rounds = {};
      if (message.seq < this.seq) this.events = []; // a crash destroyed the end of the log
    }
    else if (message.seq <= this.seq) return;
    this.seq = message.seq;
    this.run = message.run;
    this.workers = message.workers;
    Object.assign(this.rounds, message.rounds);
    for (const number of message.dropped_rounds ?? []) delete this.rounds[number];
    this.hear(message.events);
  }

  hear(events) {
    const last = this.events.at(-1)?.seq ?? 0;
    const fresh = events.filter((event) => event.seq > last);
    this.fresh.push(...fresh);
    this.events = this.events.concat(fresh).slice(-MAX_EVENTS);
  }

  get list() {
    return Object.keys(this.rounds).map(Number).sort((a, b) => a - b).map((number) => this.rounds[number]);
  }

  get over() {
    return isOver(this.run?.state);
  }

  get training() {
    return ["running", "pausing"].includes(this.run?.state);
  }

  /** Each worker by name, with its part in the newest round, and its newest part with costs. */
  get parts() {
    const rounds = this.list, now = rounds.at(-1);
    const names = new Set([...Object.keys(this.workers), ...(now?.workers ?? []).map((part) => part.name)]);
    const past = new Map();
    for (const round of rounds) {
      for (const part of round.workers) {
        const known = past.get(part.name) ?? { up: 0, down: 0, billed: null };
        known.up += part.bytes_up;
        known.down += part.bytes_down;
        if (part.train_s !== null || part.state === "done") known.billed = { ...part, round: round.round };
        past.set(part.name, known);
      }
    }
    return new Map([...names].map((name) => {
      const part = now?.workers.find((one) => one.name === name) ?? null;
      return [name, { worker: this.workers[name] ?? { state: part.state }, part, ...(past.get(name) ?? { up: 0, down: 0, billed: null }) }];
    }));
  }
}

/** The boards that have joined. Nothing else on the page keeps their state. */
export class Fleet {
  boards = [];
  invitations = [];
  /** The names of the boards that are not on the aggregator's list, but have a valid certificate. */
  unlisted = [];
  alerts = [];
  #heardMs = 0;

  hear(boards) {
    [this.boards, this.#heardMs] = [boards, performance.now()];
  }

  /**
   * Each board, each former worker, and after them each invitation, with its one state.
   *
   * A former worker is not on the aggregator's list, for example because it was forgotten. It was in the run, or `hasCertificate`.
   * `ageS` is the age of what is known of the board.
   */
  join(run) {
    const boards = new Map(this.boards.map((board) => [board.name, board])), parts = run?.run ? run.parts : new Map();
    const ageS = (performance.now() - this.#heardMs) / 1000;
    const certified = new Set(this.unlisted);
    for (const { name, uses } of this.invitations) if (uses === 1) certified.delete(name); // the invitation's row stands for its board
    const workers = [...new Set([...boards.keys(), ...parts.keys(), ...certified])].sort((a, b) => a.localeCompare(b, "en", { numeric: true })).map((name) => {
      const board = boards.get(name), inRun = parts.get(name);
      const state = !board ? "former" : runKnowsMore(board, inRun?.worker.state, run) ? inRun.worker.state : board.condition;
      return { key: name, name, board, inRun, state, ageS, hasCertificate: certified.has(name) };
    });
    return [...workers, ...this.invitations.map((invitation) => ({ key: `${invitation.name} ${invitation.expires_unix_s}`, name: invitation.name, invitation, state: invitation.condition }))];
  }
}

/** A board itself says whether it is there. Of one that is, a run can say how far its task is, or why it gets none. */
function runKnowsMore(board, inRun, run) {
  if (!inRun || !["idle", "training"].includes(board.condition)) return false;
  return run.training ? !["lost", "away", "left"].includes(inRun) : !run.over && ["no-data", "quarantined"].includes(inRun);
}

const isOver = (state) => ["completed", "stopped", "failed"].includes(state);

/** A worker's state as text. */
export const inWords = (state) => state.replace("-", " ");

/** How many members of `Fleet.join` are in each state, as text. */
export function countStates(members) {
  const counts = {};
  for (const { state } of members) counts[state] = (counts[state] ?? 0) + 1;
  return Object.entries(counts).map(([state, n]) => `${n} ${inWords(state)}`).join(" · ");
}

/** The lowest and the highest score of the workers; null if they have not measured it. */
export function rangeOf(metrics, name) {
  const ends = ["least", "most"].map((end) => metrics?.[`workers/${name}/${end}`]);
  return ends.includes(undefined) ? null : ends;
}

/** The methods that need no run, and whose score stands beside the model's. */
export const referencesOf = (metrics, name) => ["bicubic", "shipped", "pretrained"].filter((one) => `${name}/${one}` in metrics);

/** Sum parts by the first part of their name: {"fp/mac": 1, "fp/dram": 2} gives {"fp": 3}. */
export function byFirst(parts) {
  const sums = {};
  for (const [path, value] of Object.entries(parts ?? {})) {
    const [first, second] = path.split("/");
    if (second !== undefined) sums[first] = (sums[first] ?? 0) + value;
  }
  return sums;
}

/** A figure's parts, summed over rounds. */
export function summed(rounds, name) {
  const sums = {};
  for (const round of rounds) {
    for (const [part, value] of Object.entries(round[name] ?? {})) sums[part] = (sums[part] ?? 0) + value;
  }
  return sums;
}

/** The number of rounds that a row stands for. The older rounds of a long run are merged, and have their total costs. */
export const countRounds = (round) => round.merged?.rounds ?? 1;

/** Rounds whose model has been evaluated. */
export const finished = (rounds) => rounds.filter((round) => round.wall_s !== null);
