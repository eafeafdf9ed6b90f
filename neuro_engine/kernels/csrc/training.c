/* All of FP, or all of BP and WG, of a chain of layers and residual blocks in one call. The layers' kernels do the work. */
#include "training.h"

#include <time.h>

enum { LAYER, MAX_POOL, FLATTEN, READOUT, MEAN_POOL, JOIN_STEPS, SHORTCUT, CONCATENATE, DROPOUT, OUTPUT };
enum { NO_NORM, WEIGHT_NORM, BATCH_NORM };
/* A layer's tensors. With a batch norm, gain and bias are gamma and beta. */
enum { WEIGHT, GAIN, BIAS, LEAK, THRESHOLD, RECURRENT, RUNNING_MEAN, RUNNING_VARIANCE, MASK, TENSORS };

/* Matches `TrainingStage` in native/training.py. A stage without weights has only `l.forward` and `l.is_half`.
 *
 * A residual block is its layers but the last, its shortcut if it has one, and its last layer. A shortcut has no
 * neurons: its output is its current, as floats. Map 0 is the chain's input, and map k + 1 is the output of stage k.
 *
 * A fork is a main branch that begins with a layer, a side branch without weights that reads the same map, and a stage
 * that concatenates their features. That stage's skip is the output of the main branch, which comes first.
 *
 * The last stage is a readout, or it puts out the spikes of the layer before it. */
typedef struct {
    int64_t kind, norm, has_state; /* with more state than a membrane, `s` describes the neurons */
    int64_t each_step;             /* its batch norm has the statistics of each time step */
    int64_t averages_steps;        /* the running statistics then move once, towards the mean of all steps */
    layer l, loop;                 /* the latter is the recurrent synapse, from the second step on */
    sequence s;
    double scatter_limits[2][2];   /* densities of spikes and of values below which WG follows events; by synapse */
    float factor, momentum, epsilon;
    int64_t leaks;                 /* learned ones: one, or one for each channel */
    int64_t places[TENSORS];       /* in the list of all tensors, or -1 */
    int64_t source, skip;          /* the map that it reads, and the one that is added to its current or -1 */
    int64_t opens_block, opens_side_branch;
    int64_t first_number;          /* of its synapse in the list of all numbers */
} stage;

/* What FP keeps of a synapse. */
typedef struct {
    void *weight;
    uint64_t *bits;
    int32_t *counts, *graded;
} operands;

/* What FP keeps of a stage. A pool's winners are its `membrane`, which first holds the bits of a pooled layer. The
 * factors of a dropout are its `current`. */
typedef struct {
    operands synapse, loop;
    void *out, *membrane, *current;
    float *adapted, *learned, *standardised; /* the last two are [2][channels] */
    double *statistics;                      /* mean and inverse deviation [groups][2][channels] */
    int is_packed;                           /* the pool before it writes the bits and counts of its input */
} record;

/* Memory that all stages use in turn. */
typedef struct {
    void *maps[2], *stored, *rows, *sums;
    void *bypass;                    /* the gradient that goes around the body of a block */
    void *main_branch, *side_branch; /* in a fork: the gradient of the first's output, and of the second's input */
    float *wide[2], *weight;
    float *factors; /* of a batch norm, [groups][3][channels] */
    double *totals; /* [groups][2][channels] */
    int32_t *nonzeros;
    int64_t *wg_ns; /* the time of WG is added to it; or NULL */
    int threads;
} workspace;

INLINE int has_weights(const stage *s) { return s->kind == LAYER || s->kind == READOUT || s->kind == SHORTCUT; }
INLINE int64_t count_weights(const geometry *g) { return g->kh * g->kw * g->c * g->oc; }
INLINE int64_t value_bytes(const layer *l) { return l->is_half ? sizeof(half) : sizeof(float); }
INLINE float *find(const stage *s, float *const *all, int which) {
    return s->places[which] < 0 ? NULL : all[s->places[which]];
}

/* A batch norm has its own statistics for each group of pixels. */
INLINE int64_t count_groups(const stage *s) { return s->each_step ? s->l.steps : 1; }

/* True if the current before the neurons or the norm is kept as floats. */
INLINE int has_wide_current(const stage *s) { return s->has_state || s->kind == SHORTCUT; }

/* True if pooled.c runs the stage's neurons together with the next stage. */
INLINE int is_pooled(const stage *s) {
    if (s->kind != LAYER || s[1].kind != MAX_POOL || s->has_state || s->skip >= 0) return 0;
    const geometry *pool = &s[1].l.forward;
    return s->l.is_half && !fires_several(&s->l.neuron) && pool->kw == 2 && pool->c % UNIT == 0 &&
           pool->h % pool->kh == 0 && pool->w % 2 == 0;
}

/* True if the stage writes its current, or the gradient of that, to `wide`. */
INLINE int uses_wide(const stage *s) {
    if (s->kind == READOUT || has_wide_current(s)) return 1;
    return s->norm == BATCH_NORM ? s->each_step && !is_pooled(s) : s->skip >= 0;
}

/* A map that a layer reads. */
typedef struct {
    const void *values;
    int is_half;
} map;

/* Its values are NULL for the number -1. */
static map find_map(const stage *stages, const record *records, const void *x, int64_t number) {
    if (number <= 0) return (map){number ? NULL : x, (int)stages->l.is_half};
    return (map){records[number - 1].out, stages->l.is_half && stages[number - 1].kind != SHORTCUT};
}

static operands reserve_operands(uintptr_t *end, const layer *l) {
    const geometry *g = &l->forward;
    operands o;
    o.weight = reserve(end, count_weights(g) * value_bytes(l));
    o.bits = reserve(end, count_inputs(g) * words(g->c) * sizeof(uint64_t));
    o.counts = reserve(end, count_inputs(g) * sizeof(int32_t));
    o.graded = reserve(end, sizeof(int32_t));
    return o;
}

/* Divides two blocks of memory, and moves their addresses to their ends. */
static workspace lay_out(const stage *stages, int64_t count, uintptr_t *kept, uintptr_t *shared, record *records) {
    int64_t values = 0, pixels = 0, channels = 0, weights = 0, rows = 0, bypass = 0, size = value_bytes(&stages->l);
    int64_t main_branch = 0, side_branch = 0, currents = 0, wide = 0, sums = 0;
    for (const stage *s = stages; s < stages + count; s++) {
        const geometry *g = &s->l.forward;
        int64_t places = count_outputs(g) * maximum(1, s->l.repeats), outputs = places * g->oc;
        record *r = records + (s - stages);
        if (!is_pooled(s)) values = maximum(values, outputs);
        *r = (record){0};
        if (s->opens_block) bypass = maximum(bypass, count_inputs(g) * g->c);
        if (s->skip >= 0) bypass = maximum(bypass, outputs);
        if (s->opens_side_branch) side_branch = maximum(side_branch, count_inputs(g) * g->c);
        if (s->kind == CONCATENATE) main_branch = maximum(main_branch, outputs);
        if (s->kind == SHORTCUT) r->out = reserve(kept, outputs * sizeof(float));
        else if (s->has_state || (s + 1 < stages + count && (has_weights(s + 1) || s[1].opens_side_branch)))
            r->out = reserve(kept, outputs * size);
        if (s->kind == LAYER || s->kind == MAX_POOL) r->membrane = reserve(kept, outputs * (s->kind == LAYER ? size : 1));
        if (s->kind == DROPOUT) r->current = reserve(kept, outputs * size);
        if (!has_weights(s)) continue;
        currents = maximum(currents, outputs), pixels = maximum(pixels, places);
        channels = maximum(channels, count_groups(s) * g->oc);
        if (uses_wide(s)) wide = maximum(wide, outputs);
        /* No kernel has more tasks than this in a step, and each has two sums by channel and step, or a count */
        const int64_t steps = s->l.steps * s->l.repeats, tasks = s->has_state ? sequence_tasks(&s->s) : 0;
        const int64_t most_tasks = maximum(tasks, places / steps / minimum(block_pixels(g->oc), SUMMED_PIXELS) + 1);
        sums = maximum(sums, maximum(most_tasks * steps * g->oc, g->n));
        r->synapse = reserve_operands(kept, &s->l);
        r->is_packed = s - stages > 1 && is_pooled(s - 2);
        if (s->places[RECURRENT] >= 0) r->loop = reserve_operands(kept, &s->loop);
        if (s->norm == BATCH_NORM) r->current = reserve(kept, outputs * (has_wide_current(s) ? 4 : size));
        if (s->s.adaptation) r->adapted = reserve(kept, outputs * sizeof(float));
        r->learned = reserve(kept, 2 * g->oc * sizeof(float));
        r->standardised = reserve(kept, 2 * g->oc * sizeof(float));
        r->statistics = reserve(kept, count_groups(s) * 2 * g->oc * sizeof(double));
        weights = maximum(weights, count_weights(g));
        rows = maximum(rows, s->l.chunks * g->kh * g->kw * padded(g->c) * padded(g->oc));
        rows = maximum(rows, s->loop.chunks * g->oc * padded(g->oc));
    }
    workspace w = {0};
    for (int k = 0; k < 2; k++) w.maps[k] = reserve(shared, values * size);
    w.stored = reserve(shared, currents * size);
    w.bypass = reserve(shared, bypass * size);
    w.main_branch = reserve(shared, main_branch * size);
    w.side_branch = reserve(shared, side_branch * size);
    w.rows = reserve(shared, rows * sizeof(float));
    w.weight = reserve(shared, weights * sizeof(float));
    w.factors = reserve(shared, 3 * channels * sizeof(float));
    w.totals = reserve(shared, 2 * channels * sizeof(double));
    w.nonzeros = reserve(shared, pixels * sizeof(int32_t));
    for (int k = 0; k < 2; k++) w.wide[k] = reserve(shared, wide * sizeof(float));
    w.sums = reserve(shared, 2 * sums * sizeof(float));
    return w;
}

/* bytes[0]: of what FP keeps for BP and WG; bytes[1]: of what one call needs besides. */
int measure_training(const stage *stages, int64_t count, int64_t *bytes) {
    uintptr_t kept = 0, shared = 0;
    record records[count];
    lay_out(stages, count, &kept, &shared, records);
    bytes[0] = (int64_t)kept, bytes[1] = (int64_t)shared;
    return 0;
}

/* Stores weights in the layer's type. *invalid is set where one is not finite then. */
static void store_weights(const layer *l, const float *weight, void *out, int32_t *invalid, int threads) {
    int64_t count = count_weights(&l->forward);
    if (l->is_half) {
        to_half(weight, count, out, invalid, threads);
        return;
    }
    mask other = {0};
    for (int64_t i = 0; i < count; i += LANES) other |= ~(absolute(load(weight, i, 0, count - i)) < __builtin_inff());
    *invalid |= any(other);
    memcpy(out, weight, count * sizeof(float));
}

/* Packs a synapse's input, unless it is NULL because that is done. Counts it, and returns its non-zeros. */
static int64_t read_input(const layer *l, const void *x, const operands *o, int64_t *numbers, int64_t steps, int threads) {
    const geometry *g = &l->forward;
    *o->graded = 0;
    if (x) pack(x, (int)l->is_half, count_inputs(g), g->c, o->bits, o->counts, o->graded, threads);
    return tallied(o->counts, l->steps, g, l->input_rows, l->input_columns, l->input_factor, numbers + EVENTS * steps,
                   numbers + FP_OPS * steps);
}

/* The kernels that multiply everything work on neighbouring pixels. So the examples of a fully connected layer become
 * the pixels of an image at each step. */
static geometry as_images(const geometry *g, int64_t steps) {
    if (g->h * g->w * g->oh * g->ow * g->kh * g->kw > 1) return *g;
    return (geometry){steps, g->n / steps, 1, g->c, g->n / steps, 1, g->oc, 1, 1, 1, 0, 0, 0, g->is_backward};
}

/* totals [2][c] = the sum of sums [tasks][2][c]. Several groups count as so many more channels. */
static void add_tasks(const float *sums, int64_t tasks, int64_t c, double *totals) {
    memset(totals, 0, 2 * c * sizeof(double));
    for (int64_t task = 0; task < tasks; task++)
        for (int64_t i = 0; i < 2 * c; i++) totals[i] += sums[task * 2 * c + i];
}

/* Finds a batch norm's statistics in a group, updates the running ones, and writes scale and shift to the factors. */
static void normalise(const stage *s, const record *r, int64_t group, int is_half, float *const *all, const workspace *w) {
    const int64_t c = s->l.forward.oc, pixels = count_outputs(&s->l.forward) / count_groups(s);
    const char *current = (const char *)r->current + group * pixels * c * (is_half ? sizeof(half) : sizeof(float));
    float *running_mean = find(s, all, RUNNING_MEAN), *running_variance = find(s, all, RUNNING_VARIANCE);
    float *factors = w->factors + group * 3 * c;
    double *statistics = r->statistics + group * 2 * c;
    const int64_t moves = s->each_step && !s->averages_steps ? s->l.repeats : 1;
    const double part = (double)s->momentum / count_groups(s); /* of a group in a mean that grows group by group */
    const double momentum = s->averages_steps ? part / (1. - s->momentum + (group + 1) * part) : s->momentum;
    channel_sums(current, is_half, pixels, c, w->sums, w->threads);
    add_tasks(w->sums, (pixels + SUMMED_PIXELS - 1) / SUMMED_PIXELS, c, w->totals);
    widen(current, is_half, 0, c, factors); /* what `channel_sums` has subtracted */
    for (int64_t i = 0; i < c; i++) {
        double offset = w->totals[i] / pixels, variance = w->totals[c + i] / pixels - offset * offset;
        variance = variance < 0. ? 0. : variance;
        double mean = offset + factors[i], inverse = 1. / __builtin_sqrt(variance + s->epsilon);
        double gamma = find(s, all, GAIN)[i] * s->factor;
        statistics[i] = mean, statistics[c + i] = inverse;
        factors[i] = (float)(gamma * inverse);
        factors[c + i] = (float)(find(s, all, BIAS)[i] - mean * gamma * inverse);
        variance *= (double)pixels / (pixels - 1);
        for (int64_t k = 0; k < moves; k++) {
            running_mean[i] = (float)(running_mean[i] + momentum * (mean - running_mean[i]));
            running_variance[i] = (float)(running_variance[i] + momentum * (variance - running_variance[i]));
        }
    }
}

/* out = a layer's current as floats, after the batch norm whose scale and shift are the factors. */
static void apply_norm(const stage *s, map current, const float *factors, float *out) {
    const int64_t c = s->l.forward.oc, pixels = count_outputs(&s->l.forward) / count_groups(s);
    for (int64_t group = 0; group < count_groups(s); group++, factors += 3 * c)
        for (int64_t p = group * pixels; p < (group + 1) * pixels; p++)
            for (int64_t i = 0, left = c; left > 0; i += LANES, left -= LANES) {
                vec scaled = load(current.values, p * c + i, current.is_half, left) * load(factors, i, 0, left);
                store(out, p * c + i, 0, left, unfused(scaled) + load(factors, c + i, 0, left));
            }
}

/* out = x times the factors, for so many values. `kept` gets the factors in the type of x, unless it is NULL. */
static int drop(const void *x, int is_half, map factors, int64_t count, void *kept, void *out) {
    for (int64_t i = 0; i < count; i += LANES) {
        vec factor = load(factors.values, i, factors.is_half, count - i);
        if (kept) store(kept, i, is_half, count - i, factor);
        store(out, i, is_half, count - i, load(x, i, is_half, count - i) * factor);
    }
    return 0;
}

/* sum += x, for so many values. */
static void add_map(void *sum, int is_half, map x, int64_t count) {
    for (int64_t i = 0; i < count; i += LANES)
        store(sum, i, is_half, count - i, load(sum, i, is_half, count - i) + load(x.values, i, x.is_half, count - i));
}

static sequence describe_neurons(const stage *s, const record *r) {
    sequence q = s->s;
    q.leak = s->places[LEAK] < 0 ? NULL : r->learned;
    q.threshold = s->places[THRESHOLD] < 0 ? NULL : r->learned + q.c;
    q.recurrent = r->loop.weight, q.spikes = r->out, q.membrane = r->membrane, q.adapted = r->adapted;
    return q;
}

/* FP of neurons with more state than a membrane, from their current in `wide[0]`. */
static int run_sequence(const stage *s, const record *r, map skip, float *const *all, const workspace *w,
                        int64_t *numbers, int32_t *invalid) {
    const sequence q = describe_neurons(s, r);
    for (int64_t i = 0; q.leak && i < q.c; i++) r->learned[i] = find(s, all, LEAK)[i % s->leaks];
    for (int64_t i = 0; q.threshold && i < q.c; i++) r->learned[q.c + i] = *find(s, all, THRESHOLD);
    if (q.recurrent) store_weights(&s->loop, find(s, all, RECURRENT), r->loop.weight, invalid, w->threads);
    if (skip.values) add_map(w->wide[0], 0, skip, count_outputs(&s->l.forward) * q.c);
    if (sequence_forward(&q, w->wide[0], s->l.repeats > 1, NULL, numbers + FIRED * q.steps, w->threads)) return 1;
    if (q.recurrent) read_input(&s->loop, r->out, &r->loop, numbers + NUMBERS * q.steps, q.steps, w->threads);
    return 0;
}

static int forward_layer(const stage *s, const record *r, const void *x, map skip, void *out, float *const *all,
                         const workspace *w, int64_t *numbers, int32_t *invalid) {
    const layer *l = &s->l;
    const geometry *g = &l->forward;
    const int is_half = (int)l->is_half, threads = w->threads, has_batch_norm = s->norm == BATCH_NORM;
    const int64_t steps = l->steps * l->repeats, pixels = count_outputs(g) / l->steps;
    const float *weight = find(s, all, WEIGHT), *bias = has_batch_norm ? NULL : find(s, all, BIAS);
    if (s->norm == WEIGHT_NORM) {
        standardise(weight, find(s, all, GAIN), g->oc, count_weights(g) / g->oc, s->epsilon, w->weight, r->standardised,
                    r->standardised + g->oc, threads);
        weight = w->weight;
    }
    store_weights(l, weight, r->synapse.weight, invalid, threads);
    if (arranged(l, r->synapse.weight, 0, w->rows, threads)) return 1;

    const int64_t events = read_input(l, r->is_packed ? NULL : x, &r->synapse, numbers, steps, threads);
    const int64_t graded = *r->synapse.graded;
    const int fires = s->kind == LAYER && !s->has_state && !has_batch_norm && !skip.values;
    float *wide = s->kind == SHORTCUT ? out : w->wide[0];
    const target neurons = {bias, &l->neuron, l->steps, l->repeats, is_pooled(s) ? r[1].membrane : out, r->membrane,
                            is_half, numbers + FIRED * steps, is_pooled(s) ? fire_bits : NULL, NULL};
    const target current = {bias, NULL, 1, 1, has_batch_norm ? r->current : wide, NULL,
                            has_batch_norm && !has_wide_current(s) && is_half, NULL, NULL, NULL};
    const target *to = fires ? &neurons : &current;
    const geometry images = as_images(g, to->steps);
    const weights rows = {w->rows, is_half};
    const int kind = !graded ? BITS : is_half ? HALVES : FLOATS;
    if (is_sparse(events, g, graded ? l->values_limit : l->spikes_limit)
            ? gather_blocks(g, kind, graded ? x : r->synapse.bits, rows, to, 1, threads)
            : narrow_gather(&images, x, is_half, rows, to, threads))
        return 1;

    if (fires) return 0;
    if (s->kind == READOUT) return integrate(wide, l->neuron.leak, l->neuron.gain, 0, steps, pixels * g->oc, out, 1);
    map before_neurons = {current.values, current.is_half};
    for (int64_t k = 0; has_batch_norm && k < count_groups(s); k++) normalise(s, r, k, current.is_half, all, w);
    if (is_pooled(s))
        return fire_normalised_bits(l, r->current, w->factors, count_groups(s) > 1 ? 3 * g->oc : 0, r->membrane,
                                    r[1].membrane, numbers + FIRED * steps, threads);
    if (has_batch_norm && uses_wide(s)) apply_norm(s, before_neurons, w->factors, wide), before_neurons = (map){wide, 0};
    if (s->kind == SHORTCUT) return 0;
    if (s->has_state) return run_sequence(s, r, skip, all, w, numbers, invalid);
    int64_t *fired = w->sums, count = neuron_tasks(pixels, g->oc) * steps;
    memset(fired, 0, count * sizeof(int64_t));
    int failed = neuron_forward(&l->neuron, before_neurons.values, before_neurons.is_half, l->repeats > 1,
                                has_batch_norm && !uses_wide(s) ? w->factors : NULL, w->factors + g->oc, skip.values,
                                skip.is_half, out, r->membrane, is_half, fired, steps, pixels, g->oc, threads);
    for (int64_t i = 0; i < count; i++) numbers[FIRED * steps + i % steps] += fired[i];
    return failed;
}

/* The mean over windows, or `backward` its transpose. */
static int pool_means(const geometry *g, const void *x, int is_half, int backward, void *out) {
    const int64_t kh = g->kh, kw = g->kw, c = g->c;
    const float area = (float)(kh * kw);
    if (backward && (g->h % kh || g->w % kw)) memset(out, 0, count_inputs(g) * c * (is_half ? 2 : 4));
    for (int64_t row = 0, at = 0; row < g->n * g->oh; row++) {
        int64_t corner = (row / g->oh * g->h + row % g->oh * kh) * g->w * c;
        for (int64_t column = 0; column < g->ow; column++, at += c, corner += kw * c)
            for (int64_t i = 0; i < c; i += LANES) {
                vec sum = backward ? load(x, at + i, is_half, c - i) / area : splat(0.f);
                for (int64_t y = 0; y < kh; y++)
                    for (int64_t from = corner + y * g->w * c + i, j = 0; j < kw; j++, from += c)
                        if (backward) store(out, from, is_half, c - i, sum);
                        else sum += load(x, from, is_half, c - i);
                if (!backward) store(out, at + i, is_half, c - i, sum / area);
            }
    }
    return 0;
}

/* x [a][b][bytes] -> out [b][a][bytes] */
static int swap_axes(const char *x, char *out, int64_t a, int64_t b, int64_t bytes) {
    for (int64_t i = 0; i < a * b; i++) memcpy(out + (i % b * a + i / b) * bytes, x + i * bytes, bytes);
    return 0;
}

/* first [n][oc - c] and second [n][c] -> both [n][oc]; or `backward` the reverse. */
static int concatenate(const geometry *g, int64_t size, char *first, char *second, char *both, int backward) {
    const int64_t second_bytes = g->c * size, first_bytes = g->oc * size - second_bytes;
    for (int64_t i = 0; i < g->n; i++, first += first_bytes, second += second_bytes, both += g->oc * size)
        if (backward) memcpy(first, both, first_bytes), memcpy(second, both + first_bytes, second_bytes);
        else memcpy(both, first, first_bytes), memcpy(both + first_bytes, second, second_bytes);
    return 0;
}

/* input -> the membranes of a readout as floats, or the last spikes. `numbers` begin as zeros. Each synapse has
 * [NUMBERS][steps] of them, and a recurrent one follows that of its stage. *invalid is set where weights are not finite. */
int train_forward(const stage *stages, int64_t count, float *const *all, const void *input, uintptr_t kept,
                  uintptr_t shared, void *out, int64_t *numbers, int32_t *invalid, int threads) {
    record records[count];
    workspace w = lay_out(stages, count, &kept, &shared, records);
    int failed = 0, is_half = (int)stages->l.is_half;
    const void *x = input;
    w.threads = threads;
    for (int64_t k = 0; !failed && !*invalid && k < count; k++) {
        const stage *s = stages + k;
        const geometry *g = &s->l.forward;
        if (s->opens_side_branch) x = records[s->source - 1].out;
        void *next = k == count - 1 ? out : records[k].out ? records[k].out : w.maps[x == w.maps[0]];
        if (has_weights(s))
            failed = forward_layer(s, records + k, find_map(stages, records, input, s->source).values,
                                   find_map(stages, records, input, s->skip), next, all, &w, numbers + s->first_number,
                                   invalid);
        else if (s->kind == FLATTEN) failed = transpose_maps(x, next, is_half, g->n, g->h * g->w, g->c, threads);
        else if (s->kind == MEAN_POOL) failed = pool_means(g, x, is_half, 0, next);
        else if (s->kind == JOIN_STEPS) failed = swap_axes(x, next, g->h, g->n, g->c * value_bytes(&stages->l));
        else if (s->kind == CONCATENATE)
            failed = concatenate(g, value_bytes(&stages->l), records[s->skip - 1].out, (void *)x, next, 0);
        else if (s->kind == DROPOUT)
            failed = drop(x, is_half, (map){find(s, all, MASK), 0}, count_inputs(g) * g->c, records[k].current, next);
        else if (s->kind == OUTPUT) memcpy(next, x, count_inputs(g) * g->c * value_bytes(&stages->l));
        else if (is_pooled(s - 1))
            failed = pool_bits(g, records[k].membrane, next, records[k + 1].synapse.bits, records[k + 1].synapse.counts,
                               threads);
        else failed = pool_forward(x, is_half, g->n, g->h, g->w, g->c, g->kh, g->kw, next, records[k].membrane, threads);
        x = next;
    }
    return failed;
}

/* From the totals of a gradient and of its products with the current: the gradients of gamma and beta, and in place of
 * `grad` that of the current before the norm. */
static void normalise_backward(const stage *s, const record *r, void *grad, int is_half, float *const *all,
                               float *const *grads, const workspace *w) {
    const int64_t c = s->l.forward.oc, pixels = count_outputs(&s->l.forward) / count_groups(s);
    float *of_gamma = find(s, grads, GAIN), *of_beta = find(s, grads, BIAS);
    for (int64_t group = 0; group < count_groups(s); group++) {
        const double *statistics = r->statistics + group * 2 * c, *totals = w->totals + group * 2 * c;
        const int64_t first_byte = group * pixels * c * (is_half ? sizeof(half) : sizeof(float));
        for (int64_t i = 0; i < c; i++) {
            double mean = statistics[i], inverse = statistics[c + i], total = totals[i];
            double by_gamma = (totals[c + i] - mean * total) * inverse;
            double a = find(s, all, GAIN)[i] * s->factor * inverse, b = -a * by_gamma * inverse / pixels;
            of_gamma[i] = (float)by_gamma * s->factor + (group ? of_gamma[i] : 0.f);
            of_beta[i] = (float)total + (group ? of_beta[i] : 0.f);
            w->factors[i] = (float)a, w->factors[c + i] = (float)b;
            w->factors[2 * c + i] = (float)(-a * total / pixels - b * mean);
        }
        norm_backward((char *)grad + first_byte, (const char *)r->current + first_byte, is_half, w->factors, w->factors + c,
                      w->factors + 2 * c, pixels, c, w->nonzeros + group * pixels, w->threads);
    }
}

/* The totals for `normalise_backward`, where the neurons have not found them. */
static void sum_products(const stage *s, const void *grad, const void *current, int is_half, const workspace *w) {
    const int64_t c = s->l.forward.oc, pixels = count_outputs(&s->l.forward) / count_groups(s);
    float *restrict x = w->factors, *restrict y = w->factors + c;
    double *restrict totals = memset(w->totals, 0, count_groups(s) * 2 * c * sizeof(double));
    for (int64_t group = 0; group < count_groups(s); group++, totals += 2 * c)
        for (int64_t p = group * pixels; p < (group + 1) * pixels; p++) {
            widen(grad, is_half, p * c, c, x), widen(current, is_half, p * c, c, y);
            for (int64_t i = 0; i < c; i++) totals[i] += x[i], totals[c + i] += (double)x[i] * y[i];
        }
}

/* Rounds a gradient [pixels][c] to `stored`, and in place. Counts its non-zeros, and sums it by channel. */
static void store_gradient(float *grad, int is_half, int64_t pixels, int64_t c, const workspace *w) {
    double *restrict totals = w->totals;
    memset(totals, 0, c * sizeof(double));
    for (int64_t p = 0; p < pixels; p++, grad += c) {
        int32_t count = 0;
        for (int64_t i = 0; i < c; i += LANES) {
            vec x = store_rounded(w->stored, p * c + i, is_half, c - i, load(grad, i, 0, c - i));
            store(grad, i, 0, c - i, x);
            count += __builtin_popcount(nonzero_bits(x));
        }
        w->nonzeros[p] = count;
        for (int64_t i = 0; i < c; i++) totals[i] += grad[i];
    }
}

/* Counts BP and WG of a synapse, and runs WG. *live are the non-zeros of the gradient. */
static int learn(const layer *l, const double *limits, const void *x, const operands *o, const void *grad,
                 const int32_t *nonzeros, float *weight_grad, const workspace *w, int64_t *numbers, int64_t steps,
                 int counting, int64_t *live) {
    const geometry *g = &l->forward, images = as_images(g, 1);
    int64_t events = 0, *pairs = w->sums, is_half = l->is_half;
    *live = tallied(nonzeros, l->steps, &l->backward, l->output_rows, l->output_columns, l->output_factor,
                    numbers + GRADIENTS * steps, numbers + BP_OPS * steps);
    if (counting && count_pairs(g, o->counts, nonzeros, pairs, w->threads)) return 1;
    for (int64_t i = 0; counting && i < g->n; i++) numbers[WG_OPS * steps + i / (g->n / l->steps)] += pairs[i];
    for (int64_t t = 0; t < l->steps; t++) events += numbers[EVENTS * steps + t];
    int kind = !*o->graded ? BITS : is_half ? HALVES : FLOATS;
    return (is_sparse(events, g, limits[*o->graded])
                ? synapse_scatter(g, kind, kind == BITS ? o->bits : x, grad, is_half, w->rows, l->chunks, w->threads)
                : narrow_scatter(&images, x, is_half, grad, is_half, w->rows, l->chunks, w->threads)) ||
           collect(w->rows, l->chunks, g->oc, g->c, g->kh * g->kw, weight_grad, w->threads);
}

/* BP of neurons with more state than a membrane, up to their current, in `wide[0]`. */
static int sequence_gradient(const stage *s, const record *r, const void *grad, float *const *grads, const workspace *w,
                             int64_t *numbers, int counting) {
    const sequence q = describe_neurons(s, r);
    const int64_t c = q.c, step = q.pixels * c;
    float *current = w->wide[0];
    if (sequence_backward(&q, grad, NULL, current, NULL, NULL, w->sums, w->threads)) return 1;
    add_tasks(w->sums, sequence_tasks(&q), c, w->totals);
    for (int which = LEAK; which <= THRESHOLD; which++) {
        int64_t count = which == LEAK ? s->leaks : 1;
        for (int64_t k = 0; s->places[which] >= 0 && k < count; k++) {
            double sum = 0.;
            for (int64_t i = k; i < c; i += count) sum += w->totals[(which - LEAK) * c + i];
            find(s, grads, which)[k] = (float)sum;
        }
    }
    if (q.recurrent) {
        int64_t live;
        memcpy(w->wide[1], current + step, (q.steps - 1) * step * sizeof(float));
        store_gradient(w->wide[1], q.is_half, (q.steps - 1) * q.pixels, c, w);
        if (learn(&s->loop, s->scatter_limits[1], r->out, &r->loop, w->stored, w->nonzeros, find(s, grads, RECURRENT), w,
                  numbers + NUMBERS * q.steps, q.steps, counting, &live))
            return 1;
    }
    for (int64_t t = 1; t < s->l.repeats; t++)
        for (int64_t i = 0; i < step; i++) current[i] += current[t * step + i];
    return 0;
}

/* Reverses the taps of arranged weights. With a stride of 1, the transpose of a convolution is then a convolution. */
static void flip_taps(const geometry *g, char *rows, int64_t size, char *spare) {
    for (int64_t column = 0, taps = g->kh * g->kw; column < g->oc; column += BLOCK) {
        int64_t bytes = block_units(g->oc - column) * UNIT * size;
        for (int64_t tap = 0; tap < taps / 2; tap++)
            for (int64_t i = 0; i < g->c; i++) {
                char *a = rows + (tap * g->c + i) * bytes, *b = rows + ((taps - 1 - tap) * g->c + i) * bytes;
                memcpy(spare, a, bytes), memcpy(a, b, bytes), memcpy(b, spare, bytes);
            }
        rows += taps * g->c * bytes;
    }
}

/* The synapse's part of BP, from the stored gradient with `live` non-zeros. */
static int propagate(const layer *l, const void *weight, int64_t live, void *error, const workspace *w) {
    const geometry *g = &l->backward;
    const target to = {NULL, NULL, 1, 1, error, NULL, (int)l->is_half, NULL, NULL, NULL};
    const weights rows = {w->rows, to.is_half};
    if (arranged(l, weight, 1, w->rows, w->threads)) return 1;
    if (is_sparse(live, g, l->gradient_limit) || g->stride > 1 || g->padding >= g->kw || can_spread(g, &to))
        return gather(g, to.is_half ? HALVES : FLOATS, w->stored, rows, &to, w->threads);
    char spare[BLOCK * sizeof(float)];
    geometry flipped = *g;
    flipped.transposed = 0, flipped.padding = g->kw - 1 - g->padding, flipped.more_above = g->kh - g->kw - g->more_above;
    flipped = as_images(&flipped, 1);
    flip_taps(g, w->rows, value_bytes(l), spare);
    return narrow_gather(&flipped, w->stored, to.is_half, rows, &to, w->threads);
}

/* BP up to the current before the norm, where that has to be computed as floats. See `backward_layer`. */
static int wide_gradient(const stage *s, const record *r, const void *grad, float *const *all, float *const *grads,
                         const workspace *w, int64_t *numbers, int counting) {
    const layer *l = &s->l;
    const geometry *g = &l->forward;
    const int is_half = (int)l->is_half;
    const int64_t count = count_outputs(g) * g->oc;
    float *current = w->wide[0];
    if (s->kind == READOUT) integrate(grad, l->neuron.leak, l->neuron.gain, 1, l->steps, count / l->steps, current, 1);
    else if (s->kind == SHORTCUT) widen(grad, is_half, 0, count, current);
    else if (sequence_gradient(s, r, grad, grads, w, numbers, counting)) return 1;
    for (int64_t i = 0; s->skip >= 0 && i < count; i += LANES)
        store(w->bypass, i, is_half, count - i, load(current, i, 0, count - i));
    if (s->norm == BATCH_NORM) sum_products(s, current, r->current, 0, w), normalise_backward(s, r, current, 0, all, grads, w);
    store_gradient(current, is_half, count_outputs(g), g->oc, w);
    return 0;
}

/* The same for neurons that have only a membrane. A pooled layer gets the gradient of the pool's output. */
static int membrane_gradient(const stage *s, const record *r, const void *grad, float *const *all, float *const *grads,
                             const workspace *w) {
    const layer *l = &s->l;
    const geometry *g = &l->forward;
    const int is_half = (int)l->is_half;
    const int64_t pixels = count_outputs(g) / l->steps;
    const int64_t steps = l->steps * l->repeats, groups = count_groups(s);
    if (is_pooled(s) || (groups > 1 && has_whole_halves(is_half, g->oc))) {
        const spike_gradients maps = {
            grad, r->membrane, r->current, w->stored, r->current ? NULL : w->nonzeros, steps, pixels, g->oc,
            l->repeats > 1, groups > 1, is_pooled(s) ? &s[1].l.forward : NULL, r[1].membrane,
        };
        if (halves_backward(&l->neuron, &maps, w->sums, w->threads)) return 1;
        add_tasks(w->sums, neuron_tasks(pixels, g->oc), groups * g->oc, w->totals);
    } else {
        if (neuron_backward(&l->neuron, grad, r->membrane, w->stored, is_half, l->repeats > 1, r->current, NULL, NULL,
                            w->sums, w->nonzeros, steps, pixels, g->oc, w->threads))
            return 1;
        if (groups > 1) sum_products(s, w->stored, r->current, is_half, w);
        else add_tasks(w->sums, neuron_tasks(pixels, g->oc), g->oc, w->totals);
    }
    if (s->skip >= 0) memcpy(w->bypass, w->stored, count_outputs(g) * g->oc * value_bytes(l));
    if (s->norm == BATCH_NORM) normalise_backward(s, r, w->stored, is_half, all, grads, w);
    return 0;
}

static int64_t read_thread_time_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return now.tv_sec * 1000000000ll + now.tv_nsec;
}

/* Without `error`, the layer reads the chain's input. The gradient of its current goes to `stored`, and that of its skip
 * to `bypass`. `error` may be `grad`. */
static int backward_layer(const stage *s, const record *r, const void *x, const void *grad, void *error,
                          float *const *all, float *const *grads, const workspace *w, int64_t *numbers, int counting) {
    const layer *l = &s->l;
    const geometry *g = &l->forward;
    const int64_t steps = l->steps * l->repeats;
    if (s->kind == READOUT || has_wide_current(s) ? wide_gradient(s, r, grad, all, grads, w, numbers, counting)
                                                  : membrane_gradient(s, r, grad, all, grads, w))
        return 1;
    for (int64_t i = 0; s->norm != BATCH_NORM && i < g->oc; i++) find(s, grads, BIAS)[i] = (float)w->totals[i];

    int64_t live;
    float *weight_grad = find(s, grads, WEIGHT);
    if (w->wg_ns) *w->wg_ns -= read_thread_time_ns();
    if (learn(l, s->scatter_limits[0], x, &r->synapse, w->stored, w->nonzeros, weight_grad, w, numbers, steps, counting,
              &live))
        return 1;
    if (s->norm == WEIGHT_NORM)
        standardise_backward(weight_grad, find(s, all, WEIGHT), find(s, all, GAIN), r->standardised,
                             r->standardised + g->oc, g->oc, count_weights(g) / g->oc, weight_grad, find(s, grads, GAIN),
                             w->threads);
    if (w->wg_ns) *w->wg_ns += read_thread_time_ns();
    return error && propagate(l, r->synapse.weight, live, error, w);
}

/* The gradient of a readout's membranes, from that of their mean over time. */
static float *share_mean(const layer *l, const float *grad, float *out) {
    const int64_t count = count_outputs(&l->forward) / l->steps * l->forward.oc;
    for (int64_t t = 0; t < l->steps; t++)
        for (int64_t i = 0; i < count; i++) out[t * count + i] = grad[i] / (float)l->steps;
    return out;
}

/* The gradient of the output, or of the mean of a readout's membranes -> `grads`, those of the tensors. x, `kept` and
 * `numbers` are those of `train_forward`; only the last changes. */
int train_backward(const stage *stages, int64_t count, float *const *all, const void *x, uintptr_t kept, uintptr_t shared,
                   const void *grad, int is_mean, float *const *grads, int64_t *numbers, int counting, int64_t *wg_ns,
                   int threads) {
    record records[count];
    workspace w = lay_out(stages, count, &kept, &shared, records);
    int failed = 0, is_half = (int)stages->l.is_half;
    int64_t forked_map = -1;
    w.threads = threads, w.wg_ns = wg_ns;
    if (is_mean) grad = share_mean(&stages[count - 1].l, grad, w.wide[1]);
    for (int64_t k = count - 1; !failed && k >= 0; k--) {
        const stage *s = stages + k;
        const geometry *g = &s->l.forward;
        if (s->kind == OUTPUT || (k && is_pooled(s - 1))) continue;
        void *error = !s->source ? NULL : s->kind == SHORTCUT ? w.bypass : w.maps[grad == w.maps[0]];
        if (s->opens_side_branch) error = w.side_branch, forked_map = s->source;
        if (has_weights(s))
            failed = backward_layer(s, records + k, find_map(stages, records, x, s->source).values,
                                    s->kind == SHORTCUT ? w.bypass : grad, error, all, grads, &w, numbers + s->first_number,
                                    counting);
        else if (s->kind == FLATTEN) failed = transpose_maps(grad, error, is_half, g->n, g->c, g->h * g->w, threads);
        else if (s->kind == MEAN_POOL) failed = pool_means(g, grad, is_half, 1, error);
        else if (s->kind == JOIN_STEPS) failed = swap_axes(grad, error, g->n, g->h, g->c * value_bytes(&stages->l));
        else if (s->kind == CONCATENATE)
            failed = concatenate(g, value_bytes(&stages->l), w.main_branch, error, (void *)grad, 1);
        else if (s->kind == DROPOUT)
            failed = drop(grad, is_half, (map){records[k].current, is_half}, count_inputs(g) * g->c, NULL, error);
        else failed = pool_backward(grad, records[k].membrane, is_half, g->n, g->h, g->w, g->c, g->kh, g->kw, error, threads);
        if (s->kind != SHORTCUT) grad = s->opens_side_branch ? w.main_branch : error;
        if (k == forked_map) /* in the order in which autograd adds */
            add_map(s->opens_block ? w.bypass : error, is_half, (map){w.side_branch, is_half}, count_inputs(g) * g->c);
        if (s->opens_block && s->source) add_map((void *)grad, is_half, (map){w.bypass, is_half}, count_inputs(g) * g->c);
    }
    return failed;
}
