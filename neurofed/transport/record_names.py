"""Names of the records of tasks and results, and of the entries in a task's configuration."""

ARRAYS, CONFIG, METRICS = "arrays", "config", "metrics"
"""Records with the model, the configuration, and the metrics; named as in Flower's own strategies."""
EVALUATE = "evaluate"
"""Flower's type of messages that ask for scores."""
EVALUATED = "evaluated-round"
"""Entry: the round whose new model is evaluated. `server-round` in the same task is the round after it."""
PURPOSE, IN_USE, CANDIDATE, HAND_OUT = "purpose", "in-use", "candidate", "hand-out"
"""Entry of an evaluation that is not of a round's new global model, and its values. The model is never encoded.

- IN_USE: score the model from which the round starts.
- CANDIDATE: score a model that may still be refused, and do not answer predictions with it.
- HAND_OUT: answer predictions with the model, and do not score it.
"""
COMPARED = "compared-model"
"""Entry of a CANDIDATE: its number in a comparison, which begins with 0. It asks for paired sums."""
UNSEEN_BY = "unseen-by"
"""Entry of a CANDIDATE: the name of another run. Held-out examples that this run has trained on are not scored."""
NEEDS_SCORE = "needs-score"
"""Entry of a task: the run has no score unless workers with few groups hold one out."""
HOLD_OUT = "hold-out"
"""Entry: true if the workers' examples choose the run's model. Each worker then holds some out."""
BURST_ROUND = "burst-round"
"""In an evaluation of a standing run: the first round of its burst. It asks for scores on old and new examples."""
MODEL_ROUND = "model-round"
"""Entry: the round that made the task's model, if it is not the one before `server-round`. With 0 and an empty
`initial`, a worker does not predict with the model: it is untrained, or not the model in use."""
STATE_ROUND = "state-round"
"""Entry: the last round whose update of this worker is part of the model, if it is not the one before `server-round`.
The worker continues from its state after that round, such as SCAFFOLD's control."""
BEGUN = "run-begun"
"""Entry: when the run was submitted, in seconds since 1970. It distinguishes runs with the same name."""
CODE_DIGEST = "code-sha256"
"""Entry: the digest of the user's package that trains the task's model. A worker predicts only with that code."""
BODY_FROM = "body-from"
"""Entry, in place of `initial`: the model that a run starts from, if boards must not predict with round 0."""
FROZEN_FILE = "frozen-file/"
"""Prefix of the entries with the SHA-256 digest of a file that the task needs. A worker that lacks it fetches it."""
EARLY_LAYERS = f"{FROZEN_FILE}early-layers"
"""Such an entry: the tensors that `--late-layers` freezes. The task's model and its update leave them out."""
FROZEN_PIECE = "frozen_piece"
"""Action of Flower's query with a piece of such a file, on Flower's own engines."""
CONTROL = "control"
"""Record of the aggregation rule, such as SCAFFOLD's control. The worker returns its change under the same name."""
PROXIMAL_MU = "proximal-mu"
"""Entry: FedProx's mu, under Flower's name."""
LEARNING_RATE = "lr"
"""Entry: a learning rate from one of Flower's strategies, in place of the run's."""
VERSION = "neurofed-version"
"""On Flower's engines: the entry of a task with the aggregator's version, and the record of a reply with the node's."""
MAY_OMIT = "may-omit"
"""Entry: an update without a codec may have an empty array in place of each tensor that it has not changed."""
DATA_FINGERPRINT = "data-fingerprint"
"""Entry: describes the Datasets that all machines must share. A worker with others refuses the task."""
UPDATE, CHANGE, LACKS, NUMBERS = "update", "change", "lacks", "numbers"
"""Records that replace ARRAYS and METRICS if the run has a codec:

- UPDATE: the encoded update of a worker.
- CHANGE: the encoded change of the global model, sent to a worker.
- LACKS: the reply of a worker that does not have the model to which CHANGE belongs.
- NUMBERS: the encoded metrics.
"""
DIGEST, MODEL_BYTES = "model-digest", "model-bytes"
"""Entries beside CHANGE: digest and size of the model after the change."""
COMPLETED_DIGEST, BASE_FILE = "completed-digest", f"{FROZEN_FILE}base"
"""Entries beside a part of a model: the digest of the whole one, and the file with the other tensors. Without a file,
they are those of the initial model. A worker that finds another digest replies with LACKS."""
SUMS, SUMS_QUERY = "sums", "query.sums"
"""A task of the round of sums: its action and Flower's type. `SUMS` is also the record of a relay's totals."""
SUMS_STEP, SUMS_SIZE = "sums-step", "sums-size"
"""Entries of that task: the step, from 0, and the number of its sums."""
SUMS_TRAINED_PART = "sums-trained-part"
"""Entry of that task if the step is one of `SumsMethod.trained_part`."""
REFIT_COST = "refit-cost"
"""Entry of that task in step 0 of a final head refit: the round. The reply then has the cost of the refit."""
SUMS_REPEATED = "sums-repeated"
"""Entry of that task if the step needs all workers of step 0, see `SumsMethod.first_repeated_step`."""
POLL_STEP, POLL_SIZE = -1, 2
"""The step before the sums of a burst. Its sums are a mark of the last round in which enough of the worker's examples
had changed (0 if none), and whether new sums would forget what `--replay` keeps (1 or 0)."""
POLL_WAITING_UNIT = 1 << 32
"""What a worker adds to the second sum of that step if privacy holds some of its changes back."""
SUMS_OBSTACLE = "sums-obstacle"
"""Entry of a burst's first training task: why the burst has no new sums; empty if nothing held them back."""
VALIDATION_STEP, QUERY_PREFIX = -2, "query/"
"""The step after a task's own steps, and the prefix of its query's arrays among the constants."""
PREPARE, NOISY_SUM = "prepare", "noisy_sum"
"""The actions of `--privacy dp-examples`: a query before the first sum, and a training task for each sum."""
NOISE = "noise-sigma"
"""Entry of such a sum, beside the name of its step in `SUMS_STEP`: the standard deviation of each worker's noise."""
GRADIENTS, BACKBONE_PASSES = "gradients", "backbone-passes"
"""Entries of a sum of gradients: the noisy numbers of examples for which a worker reports the cost."""
