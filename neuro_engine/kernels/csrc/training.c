/* All of FP, or all of BP and WG, of a small chain of layers in one call. The layers' kernels do the work. */
#include "training.h"

enum { LAYER, MAX_POOL, FLATTEN, READOUT, MEAN_POOL, JOIN_STEPS };
enum { NO_NORM, WEIGHT_NORM, BATCH_NORM };
/* A layer's tensors. With a batch norm, gain and bias are gamma and beta. */
enum { WEIGHT, GAIN, BIAS, LEAK, THRESHOLD, RECURRENT, RUNNING_MEAN, RUNNING_VARIANCE, TENSORS };

/* Matches `TrainingStage` in native/training.py. A stage without weights has only `l.forward` and `l.is_half`. */
typedef struct {
    int64_t kind, norm, has_state; /* with more state than a membrane, `s` describes the neurons */
    layer l, loop;                 /* the latter is the recurrent synapse, from the second step on */
    sequence s;
    double scatter_limits[2][2];   /* densities of spikes and of values below which WG follows events; by synapse */
    float factor, momentum, epsilon;
    int64_t leaks;                 /* learned ones: one, or one for each channel */
    int64_t places[TENSORS];       /* in the list of all tensors, or -1 */
} stage;

/* What FP keeps of a synapse. */
typedef struct {
    void *weight;
    uint64_t *bits;
    int32_t *counts, *graded;
} operands;

/* What FP keeps of a stage. A pool's winners are its `membrane`. */
typedef struct {
    operands synapse, loop;
    void *out, *membrane, *current;
    float *adapted, *learned, *standardised; /* the last two are [2][channels] */
    double *statistics;                      /* mean and inverse deviation [2][channels] */
} record;

/* Memory that all stages use in turn. */
typedef struct {
    void *maps[2], *stored, *rows, *sums;
    float *wide[2], *weight, *factors;
    double *totals;
    int32_t *nonzeros;
    int threads;
} workspace;

INLINE int has_weights(const stage *s) { return s->kind == LAYER || s->kind == READOUT; }
INLINE int64_t count_weights(const geometry *g) { return g->kh * g->kw * g->c * g->oc; }
INLINE int64_t value_bytes(const layer *l) { return l->is_half ? sizeof(half) : sizeof(float); }
INLINE float *find(const stage *s, float *const *all, int which) {
    return s->places[which] < 0 ? NULL : all[s->places[which]];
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
    int64_t values = 0, pixels = 0, channels = 0, weights = 0, rows = 0, size = value_bytes(&stages->l);
    for (const stage *s = stages; s < stages + count; s++) {
        const geometry *g = &s->l.forward;
        int64_t places = count_outputs(g) * maximum(1, s->l.repeats), outputs = places * g->oc;
        record *r = records + (s - stages);
        values = maximum(values, outputs), pixels = maximum(pixels, places), channels = maximum(channels, g->oc);
        *r = (record){0};
        if (s->has_state || (s->kind != READOUT && has_weights(s + 1))) r->out = reserve(kept, outputs * size);
        if (s->kind == LAYER || s->kind == MAX_POOL) r->membrane = reserve(kept, outputs * (s->kind == LAYER ? size : 1));
        if (!has_weights(s)) continue;
        r->synapse = reserve_operands(kept, &s->l);
        if (s->places[RECURRENT] >= 0) r->loop = reserve_operands(kept, &s->loop);
        if (s->norm == BATCH_NORM) r->current = reserve(kept, outputs * (s->has_state ? 4 : size));
        if (s->s.adaptation) r->adapted = reserve(kept, outputs * sizeof(float));
        r->learned = reserve(kept, 2 * g->oc * sizeof(float));
        r->standardised = reserve(kept, 2 * g->oc * sizeof(float));
        r->statistics = reserve(kept, 2 * g->oc * sizeof(double));
        weights = maximum(weights, count_weights(g));
        rows = maximum(rows, s->l.chunks * g->kh * g->kw * padded(g->c) * padded(g->oc));
        rows = maximum(rows, s->loop.chunks * g->oc * padded(g->oc));
    }
    workspace w;
    for (int k = 0; k < 2; k++) w.maps[k] = reserve(shared, values * size);
    w.stored = reserve(shared, values * size);
    w.rows = reserve(shared, rows * sizeof(float));
    w.weight = reserve(shared, weights * sizeof(float));
    w.factors = reserve(shared, 3 * channels * sizeof(float));
    w.totals = reserve(shared, 2 * channels * sizeof(double));
    w.nonzeros = reserve(shared, pixels * sizeof(int32_t));
    for (int k = 0; k < 2; k++) w.wide[k] = reserve(shared, values * sizeof(float));
    w.sums = reserve(shared, 2 * values * sizeof(float)); /* a task has at least one pixel */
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

/* Packs and counts a synapse's input. Returns its non-zeros. */
static int64_t read_input(const layer *l, const void *x, const operands *o, int64_t *numbers, int64_t steps, int threads) {
    const geometry *g = &l->forward;
    *o->graded = 0;
    pack(x, (int)l->is_half, count_inputs(g), g->c, o->bits, o->counts, o->graded, threads);
    return tallied(o->counts, l->steps, g, l->input_rows, l->input_columns, l->input_factor, numbers + EVENTS * steps,
                   numbers + FP_OPS * steps);
}

/* The kernels that multiply everything work on neighbouring pixels. So the examples of a fully connected layer become
 * the pixels of an image at each step. */
static geometry as_images(const geometry *g, int64_t steps) {
    if (g->h * g->w * g->oh * g->ow * g->kh * g->kw > 1) return *g;
    return (geometry){steps, g->n / steps, 1, g->c, g->n / steps, 1, g->oc, 1, 1, 1, 0, 0, 0};
}

/* totals [2][c] = the sum of sums [tasks][2][c]. */
static void add_tasks(const float *sums, int64_t tasks, int64_t c, double *totals) {
    memset(totals, 0, 2 * c * sizeof(double));
    for (int64_t task = 0; task < tasks; task++)
        for (int64_t i = 0; i < 2 * c; i++) totals[i] += sums[task * 2 * c + i];
}

/* Finds a batch norm's statistics, updates the running ones, and writes scale and shift to the factors. */
static void normalise(const stage *s, const record *r, int is_half, float *const *all, const workspace *w) {
    int64_t c = s->l.forward.oc, pixels = count_outputs(&s->l.forward);
    float *running_mean = find(s, all, RUNNING_MEAN), *running_variance = find(s, all, RUNNING_VARIANCE);
    channel_sums(r->current, is_half, pixels, c, w->sums, w->threads);
    add_tasks(w->sums, (pixels + SUMMED_PIXELS - 1) / SUMMED_PIXELS, c, w->totals);
    widen(r->current, is_half, 0, c, w->factors); /* what `channel_sums` has subtracted */
    for (int64_t i = 0; i < c; i++) {
        double offset = w->totals[i] / pixels, variance = w->totals[c + i] / pixels - offset * offset;
        variance = variance < 0. ? 0. : variance;
        double mean = offset + w->factors[i], inverse = 1. / __builtin_sqrt(variance + s->epsilon);
        double gamma = find(s, all, GAIN)[i] * s->factor;
        r->statistics[i] = mean, r->statistics[c + i] = inverse;
        w->factors[i] = (float)(gamma * inverse);
        w->factors[c + i] = (float)(find(s, all, BIAS)[i] - mean * gamma * inverse);
        running_mean[i] = (float)(running_mean[i] + s->momentum * (mean - running_mean[i]));
        variance *= (double)pixels / (pixels - 1);
        running_variance[i] = (float)(running_variance[i] + s->momentum * (variance - running_variance[i]));
    }
}

static sequence describe_neurons(const stage *s, const record *r) {
    sequence q = s->s;
    q.leak = s->places[LEAK] < 0 ? NULL : r->learned;
    q.threshold = s->places[THRESHOLD] < 0 ? NULL : r->learned + q.c;
    q.recurrent = r->loop.weight, q.spikes = r->out, q.membrane = r->membrane, q.adapted = r->adapted;
    return q;
}

/* FP of neurons with more state than a membrane, from their current before the norm. */
static int run_sequence(const stage *s, const record *r, const float *current, float *const *all, const workspace *w,
                        int64_t *numbers, int32_t *invalid) {
    const sequence q = describe_neurons(s, r);
    for (int64_t i = 0; q.leak && i < q.c; i++) r->learned[i] = find(s, all, LEAK)[i % s->leaks];
    for (int64_t i = 0; q.threshold && i < q.c; i++) r->learned[q.c + i] = *find(s, all, THRESHOLD);
    if (q.recurrent) store_weights(&s->loop, find(s, all, RECURRENT), r->loop.weight, invalid, w->threads);
    for (int64_t p = 0; s->norm == BATCH_NORM && p < count_outputs(&s->l.forward); p++)
        for (int64_t i = 0, left = q.c; left > 0; i += LANES, left -= LANES) {
            vec scaled = load(current, p * q.c + i, 0, left) * load(w->factors, i, 0, left);
            store(w->wide[0], p * q.c + i, 0, left, unfused(scaled) + load(w->factors, q.c + i, 0, left));
        }
    if (sequence_forward(&q, w->wide[0], s->l.repeats > 1, NULL, numbers + FIRED * q.steps, w->threads)) return 1;
    if (q.recurrent) read_input(&s->loop, r->out, &r->loop, numbers + NUMBERS * q.steps, q.steps, w->threads);
    return 0;
}

static int forward_layer(const stage *s, const record *r, const void *x, void *out, float *const *all,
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

    const int64_t events = read_input(l, x, &r->synapse, numbers, steps, threads), graded = *r->synapse.graded;
    const int fires = s->kind == LAYER && !s->has_state && !has_batch_norm;
    const target neurons = {bias, &l->neuron, l->steps, l->repeats, out, r->membrane, is_half, numbers + FIRED * steps, NULL, NULL};
    const target current = {bias, NULL, 1, 1, has_batch_norm ? r->current : w->wide[0], NULL,
                            has_batch_norm && !s->has_state && is_half, NULL, NULL, NULL};
    const target *to = fires ? &neurons : &current;
    const geometry images = as_images(g, to->steps);
    const weights rows = {w->rows, is_half};
    if (is_sparse(events, g, graded ? l->values_limit : l->spikes_limit)
            ? gather(g, !graded ? BITS : is_half ? HALVES : FLOATS, graded ? x : r->synapse.bits, rows, to, threads)
            : narrow_gather(&images, x, is_half, rows, to, threads))
        return 1;

    if (fires) return 0;
    if (s->kind == READOUT) return integrate(w->wide[0], l->neuron.leak, l->neuron.gain, 0, steps, pixels * g->oc, out, 1);
    if (has_batch_norm) normalise(s, r, current.is_half, all, w);
    if (s->has_state) return run_sequence(s, r, current.values, all, w, numbers, invalid);
    int64_t *fired = w->sums, count = neuron_tasks(pixels, g->oc) * steps;
    memset(fired, 0, count * sizeof(int64_t));
    int failed = neuron_forward(&l->neuron, r->current, is_half, l->repeats > 1, w->factors, w->factors + g->oc, out,
                                r->membrane, is_half, fired, steps, pixels, g->oc, threads);
    for (int64_t i = 0; i < count; i++) numbers[FIRED * steps + i % steps] += fired[i];
    return failed;
}

/* The mean over windows, or `backward` its transpose. */
static int pool_means(const geometry *g, const void *x, int is_half, int backward, void *out) {
    const int64_t k = g->kh, c = g->c;
    if (backward && (g->h % k || g->w % k)) memset(out, 0, count_inputs(g) * c * (is_half ? 2 : 4));
    for (int64_t row = 0, at = 0; row < g->n * g->oh; row++) {
        int64_t corner = (row / g->oh * g->h + row % g->oh * k) * g->w * c;
        for (int64_t column = 0; column < g->ow; column++, at += c, corner += k * c)
            for (int64_t i = 0; i < c; i += LANES) {
                vec sum = backward ? load(x, at + i, is_half, c - i) / (float)(k * k) : splat(0.f);
                for (int64_t y = 0; y < k; y++)
                    for (int64_t from = corner + y * g->w * c + i, j = 0; j < k; j++, from += c)
                        if (backward) store(out, from, is_half, c - i, sum);
                        else sum += load(x, from, is_half, c - i);
                if (!backward) store(out, at + i, is_half, c - i, sum / (float)(k * k));
            }
    }
    return 0;
}

/* x [a][b][bytes] -> out [b][a][bytes] */
static int swap_axes(const char *x, char *out, int64_t a, int64_t b, int64_t bytes) {
    for (int64_t i = 0; i < a * b; i++) memcpy(out + (i % b * a + i / b) * bytes, x + i * bytes, bytes);
    return 0;
}

/* x -> the membranes of the last stage, a readout. `numbers` [count][2][NUMBERS][steps] begin as zeros: those of a
 * stage's synapse, then of its recurrent one. *invalid is set where weights are not finite. */
int train_forward(const stage *stages, int64_t count, float *const *all, const void *x, uintptr_t kept, uintptr_t shared,
                  float *out, int64_t *numbers, int32_t *invalid, int threads) {
    record records[count];
    workspace w = lay_out(stages, count, &kept, &shared, records);
    const int64_t per_stage = 2 * NUMBERS * stages->l.steps * stages->l.repeats;
    int failed = 0, is_half = (int)stages->l.is_half;
    w.threads = threads;
    for (int64_t k = 0; !failed && !*invalid && k < count; k++) {
        const stage *s = stages + k;
        const geometry *g = &s->l.forward;
        void *next = s->kind == READOUT ? out : records[k].out ? records[k].out : w.maps[x == w.maps[0]];
        if (has_weights(s)) failed = forward_layer(s, records + k, x, next, all, &w, numbers + k * per_stage, invalid);
        else if (s->kind == FLATTEN) failed = transpose_maps(x, next, is_half, g->n, g->h * g->w, g->c, threads);
        else if (s->kind == MEAN_POOL) failed = pool_means(g, x, is_half, 0, next);
        else if (s->kind == JOIN_STEPS) failed = swap_axes(x, next, g->h, g->n, g->c * value_bytes(&stages->l));
        else failed = pool_forward(x, is_half, g->n, g->h, g->w, g->c, g->kh, next, records[k].membrane, threads);
        x = next;
    }
    return failed;
}

/* From the totals of a gradient and of its products with the current: the gradients of gamma and beta, and in place of
 * `grad` that of the current before the norm. */
static void normalise_backward(const stage *s, const record *r, void *grad, int is_half, float *const *all,
                               float *const *grads, const workspace *w) {
    int64_t c = s->l.forward.oc, pixels = count_outputs(&s->l.forward);
    for (int64_t i = 0; i < c; i++) {
        double mean = r->statistics[i], inverse = r->statistics[c + i], total = w->totals[i];
        double by_gamma = (w->totals[c + i] - mean * total) * inverse;
        double a = find(s, all, GAIN)[i] * s->factor * inverse, b = -a * by_gamma * inverse / pixels;
        find(s, grads, GAIN)[i] = (float)by_gamma * s->factor, find(s, grads, BIAS)[i] = (float)total;
        w->factors[i] = (float)a, w->factors[c + i] = (float)b;
        w->factors[2 * c + i] = (float)(-a * total / pixels - b * mean);
    }
    norm_backward(grad, r->current, is_half, w->factors, w->factors + c, w->factors + 2 * c, pixels, c, w->nonzeros,
                  w->threads);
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

/* BP of neurons with more state than a membrane, up to the current before the norm, in `wide[0]`. */
static int sequence_gradient(const stage *s, const record *r, const void *grad, float *const *all, float *const *grads,
                             const workspace *w, int64_t *numbers, int counting) {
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
    if (s->norm != BATCH_NORM) return 0;
    double *restrict totals = memset(w->totals, 0, 2 * c * sizeof(double));
    for (int64_t at = 0; at < s->l.steps * step; at += c)
        for (int64_t i = 0; i < c; i++) {
            totals[i] += current[at + i];
            totals[c + i] += (double)current[at + i] * ((const float *)r->current)[at + i];
        }
    normalise_backward(s, r, current, 0, all, grads, w);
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

/* Without `error`, the layer is the first. */
static int backward_layer(const stage *s, const record *r, const void *x, const void *grad, void *error,
                          float *const *all, float *const *grads, const workspace *w, int64_t *numbers, int counting) {
    const layer *l = &s->l;
    const geometry *g = &l->forward;
    const int is_half = (int)l->is_half;
    const int64_t steps = l->steps * l->repeats, pixels = count_outputs(g) / l->steps;
    if (s->kind == READOUT) integrate(grad, l->neuron.leak, l->neuron.gain, 1, steps, pixels * g->oc, w->wide[0], 1);
    if (s->has_state && sequence_gradient(s, r, grad, all, grads, w, numbers, counting)) return 1;
    if (s->kind == READOUT || s->has_state) {
        store_gradient(w->wide[0], is_half, count_outputs(g), g->oc, w);
    } else {
        if (neuron_backward(&l->neuron, grad, r->membrane, w->stored, is_half, l->repeats > 1, r->current, NULL, NULL,
                            w->sums, w->nonzeros, steps, pixels, g->oc, w->threads))
            return 1;
        add_tasks(w->sums, neuron_tasks(pixels, g->oc), g->oc, w->totals);
        if (s->norm == BATCH_NORM) normalise_backward(s, r, w->stored, is_half, all, grads, w);
    }
    for (int64_t i = 0; s->norm != BATCH_NORM && i < g->oc; i++) find(s, grads, BIAS)[i] = (float)w->totals[i];

    int64_t live;
    float *weight_grad = find(s, grads, WEIGHT);
    if (learn(l, s->scatter_limits[0], x, &r->synapse, w->stored, w->nonzeros, weight_grad, w, numbers, steps, counting,
              &live))
        return 1;
    if (s->norm == WEIGHT_NORM)
        standardise_backward(weight_grad, find(s, all, WEIGHT), find(s, all, GAIN), r->standardised,
                             r->standardised + g->oc, g->oc, count_weights(g) / g->oc, weight_grad, find(s, grads, GAIN),
                             w->threads);
    return error && propagate(l, r->synapse.weight, live, error, w);
}

/* The gradient of the readout's membranes -> `grads`, those of the tensors. x, `kept` and `numbers` are those of
 * `train_forward`; only the last changes. */
int train_backward(const stage *stages, int64_t count, float *const *all, const void *x, uintptr_t kept, uintptr_t shared,
                   const void *grad, float *const *grads, int64_t *numbers, int counting, int threads) {
    record records[count];
    workspace w = lay_out(stages, count, &kept, &shared, records);
    const int64_t per_stage = 2 * NUMBERS * stages->l.steps * stages->l.repeats;
    int failed = 0, is_half = (int)stages->l.is_half;
    w.threads = threads;
    for (int64_t k = count - 1; !failed && k >= 0; k--) {
        const stage *s = stages + k;
        const geometry *g = &s->l.forward;
        void *error = k ? w.maps[grad == w.maps[0]] : NULL;
        if (has_weights(s))
            failed = backward_layer(s, records + k, k ? records[k - 1].out : x, grad, error, all, grads, &w,
                                    numbers + k * per_stage, counting);
        else if (s->kind == FLATTEN) failed = transpose_maps(grad, error, is_half, g->n, g->c, g->h * g->w, threads);
        else if (s->kind == MEAN_POOL) failed = pool_means(g, grad, is_half, 1, error);
        else if (s->kind == JOIN_STEPS) failed = swap_axes(grad, error, g->n, g->h, g->c * value_bytes(&stages->l));
        else failed = pool_backward(grad, records[k].membrane, is_half, g->n, g->h, g->w, g->c, g->kh, error, threads);
        grad = error;
    }
    return failed;
}
