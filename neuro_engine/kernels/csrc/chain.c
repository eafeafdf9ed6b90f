/* A prediction of a plain chain of layers in one call, with its counts. For one example, a call for each layer would take
 * longer than what it computes. All ways to compute a synapse add in the same order, so the choice changes no bit. */
#include "chain.h"

/* The memory that all stages use in turn. */
typedef struct {
    float *state; /* of neurons; or the current and the membranes of a recurrent layer or the readout */
    uint64_t *bits;
    int32_t *counts;
} workspace;

static const double DENSE_VALUES = 0.4; /* density from which multiplying all values is faster than following them */
enum { MANY_PIXELS = 24 };              /* from so many, `narrow_gather` uses each weight often enough */
enum { FEW_USES = 4 };                  /* of a row of weights: up to so many, `linear_gather` is faster than `gather` */

/* A `usual_height` above 0 promises halves, and windows of that height and the width 2 without padding. */
INLINE void pool_windows(const stage *s, int is_max, int usual_height, const void *x, int is_half, void *out) {
    const geometry g = s->g;
    const float divisor = (float)s->divisor;
    for (int64_t line = 0, to = 0; line < g.n * g.oh; line++) {
        int64_t top = line % g.oh * g.stride - g.padding, first_row = line / g.oh * g.h + maximum(top, 0);
        int64_t high = usual_height ? usual_height : minimum(top + g.kh, g.h) - maximum(top, 0);
        for (int64_t ox = 0, left = -g.padding; ox < g.ow; ox++, left += g.stride, to += g.c) {
            int64_t wide = usual_height ? 2 : minimum(left + g.kw, g.w) - maximum(left, 0);
            int64_t corner = (first_row * g.w + maximum(left, 0)) * g.c;
            for (int64_t i = 0; i < g.c; i += LANES) {
                vec result = splat(0.f); /* spikes are not negative */
                for (int64_t y = 0; y < high; y++)
                    for (int64_t k = 0; k < wide; k++) {
                        vec v = load(x, corner + (y * g.w + k) * g.c + i, is_half, LANES);
                        result = is_max ? larger(v, result) : result + v;
                    }
                /* Lanes after the last channel are overwritten by the next pixel, or lie in the map's margin. */
                store(out, to + i, is_half, LANES, is_max ? result : result / divisor);
            }
        }
    }
}

SEPARATE void pool(const stage *s, const void *x, int is_half, void *out) {
    const int64_t usual_height = is_half && s->g.kw == 2 && !s->g.padding ? s->g.kh : 0;
    if (usual_height == 2 && s->kind == MAX_POOL) pool_windows(s, 1, 2, x, 1, out);
    else if (usual_height == 2) pool_windows(s, 0, 2, x, 1, out);
    else if (usual_height == 1 && s->kind == MAX_POOL) pool_windows(s, 1, 1, x, 1, out);
    else pool_windows(s, s->kind == MAX_POOL, 0, x, is_half, out);
}

/* x [n][rows][columns] -> out [n][columns][rows]. Starting threads for so little would take longer. */
static void transpose_each(const void *x, void *out, int is_half, int64_t n, int64_t rows, int64_t columns) {
    int64_t size = is_half ? sizeof(half) : sizeof(float), bytes = rows * columns * size;
    if (rows == 1 || columns == 1) {
        memcpy(out, x, n * bytes);
        return;
    }
    for (int64_t i = 0; i < n; i++)
        transpose((const char *)x + i * bytes, NULL, rows, columns, (char *)out + i * bytes, NULL, size);
}

/* Counts the events of x and their operations, and hands the sums to their target. */
static int run_synapse(const stage *s, weights w, const void *x, const workspace *space, const target *to,
                       int64_t *events, int64_t *ops, int threads) {
    const geometry *g = &s->g;
    int graded = pack_range(x, w.is_half, 0, g->n * g->h * g->w, g->c, space->bits, space->counts);
    int64_t total = tallied(space->counts, s->steps, g, s->by_row, s->by_column, s->factor, events, ops);
    if (s->is_depthwise) return depthwise_gather(g, s->dilation, x, w.is_half, w.rows, to, threads);
    int is_linear = g->h * g->w * g->kh * g->kw * g->oh * g->ow == 1 && !g->padding && !g->more_above;
    int is_dense = !is_sparse(total, g, DENSE_VALUES);
    if (is_linear && total <= FEW_USES * g->c) return linear_gather(g, space->bits, x, is_dense, w, to);
    if (!graded) return gather(g, BITS, space->bits, w, to, threads);
    if (g->oh * g->ow >= MANY_PIXELS && is_dense) return narrow_gather(g, x, w.is_half, w, to, threads);
    return gather(g, w.is_half ? HALVES : FLOATS, x, w, to, threads);
}

static void normalise(float *current, const tensors *t, int64_t pixels, int64_t c) {
    for (int64_t p = 0; p < pixels; p++)
        for (int64_t i = 0; i < c; i++) current[p * c + i] = current[p * c + i] * t->scale[i] + t->bias[i];
}

/* Runs a layer or the readout from the map x to `out`. numbers [3][all steps] get its events, operations and spikes. */
static int run_layer(const stage *s, const tensors *t, const void *x, void *out, const workspace *space,
                     int64_t *numbers, int threads) {
    sequence neurons = s->neurons;
    const weights w = {t->rows, neurons.is_half};
    int64_t *ops = numbers + neurons.steps, *fired = ops + neurons.steps;
    if (s->kind == LAYER && !t->recurrent) {
        const neuron_context context = {s, t, space->state};
        const target to = {NULL, &neurons.n, s->steps, s->repeats, out, NULL, w.is_half, fired, fire_for_prediction, &context};
        return run_synapse(s, w, x, space, &to, numbers, ops, threads);
    }
    float *current = space->state;
    const int64_t size = neurons.pixels * neurons.c;
    const target to = {.bias = t->scale ? NULL : t->bias, .steps = 1, .repeats = 1, .values = current};
    if (run_synapse(s, w, x, space, &to, numbers, ops, threads)) return 1;
    if (s->kind == READOUT) return integrate(current, neurons.n.leak, neurons.n.gain, 0, s->steps, size, out, 1);
    if (t->scale) normalise(current, t, s->steps * neurons.pixels, neurons.c);
    neurons.leak = t->leak;
    neurons.threshold = t->threshold;
    neurons.spikes = out;
    neurons.membrane = current + neurons.steps * size;
    return fire_sequence(&neurons, t->recurrent, current, s->repeats > 1, NULL, fired, 1);
}

/* input [n][c][h][w] -> the output of the last stage as floats, or the `mean` of a readout over time. No map has more than
 * `most` values. `numbers` must be zeros, and get those of `run_layer` for each stage with weights. */
int run_chain(const stage *stages, int64_t count, const tensors *all, const float *input, int64_t most, int mean,
              float *out, int64_t *numbers, int threads) {
    most = padded(most) + UNIT;
    int64_t most_words = 0, most_state = 2 * most;
    for (const stage *s = stages; s < stages + count; s++) {
        most_words = maximum(most_words, s->g.n * s->g.h * s->g.w * words(s->g.c));
        most_state = maximum(most_state, s->neurons.pixels * padded(s->neurons.c) * MORE_VARIABLES);
    }
    float *maps = scratch((2 * most + most_state) * sizeof(float) + most_words * (sizeof(uint64_t) + sizeof(int32_t)));
    if (!maps) return 1;
    uint64_t *bits = (uint64_t *)(maps + 2 * most + most_state);
    const workspace space = {maps + 2 * most, bits, (int32_t *)(bits + most_words)};
    const geometry *g = &stages->g;
    const int is_half = stages->neurons.is_half;
    void *x = maps + most;
    for (int64_t i = 0, size = g->n * g->c * g->h * g->w; is_half && i < size; i += LANES)
        store_half((half *)maps + i, load(input, i, 0, size - i));
    transpose_each(is_half ? maps : input, x, is_half, g->n, g->c, g->h * g->w);
    int failed = 0;
    for (int64_t k = 0; !failed && k < count; k++) {
        const stage *s = stages + k;
        void *next = maps + k % 2 * most;
        if (s->kind == FLATTEN) {
            transpose_each(x, next, is_half, s->g.n, s->g.h * s->g.w, s->g.c);
        } else if (s->kind == MAX_POOL || s->kind == MEAN_POOL) {
            pool(s, x, is_half, next);
        } else {
            failed = run_layer(s, all++, x, next, &space, numbers, threads);
            numbers += 3 * s->neurons.steps;
        }
        x = next;
    }
    const sequence *last = &stages[count - 1].neurons;
    const int has_halves = is_half && stages[count - 1].kind == LAYER;
    if (!mean && !failed) widen(x, has_halves, 0, last->steps * last->pixels * last->c, out);
    for (int64_t i = 0, size = last->pixels * last->c; mean && !failed && i < size; i++) {
        float sum = 0.f;
        for (int64_t t = 0; t < last->steps; t++) sum += ((const float *)x)[t * size + i];
        out[i] = sum / (float)last->steps;
    }
    free(maps);
    return failed;
}
