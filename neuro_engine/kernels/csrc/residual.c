/* All of FP, or all of BP and WG, of a network with integer spikes in one call, in binary16. Its neurons round their current
 * in one time step. Weights and their gradients are [taps][inputs][outputs], which FP and WG need not transpose.
 * Without a ROW_SCALE, they have torch's order, [outputs][inputs][taps]. */
#include "training.h"

enum { WEIGHT, ROW_SCALE, BIAS, FACTORS, WEIGHT_GRAD, BIAS_GRAD, TENSORS };
enum { CONVOLUTION, POOL, JOIN };
enum { MAX_PARTS = 8 };

/* Matches `ResidualStep` in native/residual.py. Map 0 is the input, and map k + 1 the output of step k. */
typedef struct {
    layer l;            /* a maximum over windows and a join have only `l.forward` */
    int64_t kind, source;
    int64_t skip;       /* a map that is added to the current, or -1: another current, or spikes times FACTORS */
    int64_t max_spikes; /* with 0, the output is the current, in binary32 */
    int64_t feature;    /* the first of the features to which its spikes are added, or -1 */
    int64_t moments;    /* the first of the features that are its spikes under a ramp across, then down; or 0 */
    int64_t learns;     /* whether its output needs a gradient */
    int64_t is_signed;  /* whether spikes have the sign of the current, after a negative one is multiplied by FACTORS */
    int64_t part_count; /* a join concatenates its parts: each is a map, its first channel, and the one after its last */
    int64_t parts[MAX_PARTS][3];
    float bias_unit;
} step;

/* A map, and what else FP keeps of the step that made it. A pool's winners are its `membrane`. That of signed neurons has
 * the sign of their current. */
typedef struct {
    void *values, *membrane;
    half *rows, *grad;
    int32_t *counts; /* non-zeros of the step's input */
    int has_grad;
} record;

/* What the kernels of a step share. */
typedef struct {
    const step *s;
    float *const *tensors;
    record *own, *source, *skip;
} operands;

/* Divides the memory that FP keeps and that of the gradients. Returns the memory that the steps use in turn. */
static void *lay_out(const step *steps, int64_t count, uintptr_t *kept, uintptr_t *shared, record *records) {
    int64_t bytes = 0;
    records[0] = (record){0};
    for (int64_t k = 0; k < count; k++) {
        const step *s = steps + k;
        const geometry *g = &s->l.forward;
        const int64_t outputs = count_outputs(g) * g->oc, is_current = s->kind == CONVOLUTION && !s->max_spikes;
        record *r = records + k + 1;
        *r = (record){0};
        r->values = reserve(kept, outputs * (is_current ? sizeof(float) : sizeof(half)));
        if (!is_current && s->kind != JOIN) r->membrane = reserve(kept, outputs * (s->kind == POOL ? 1 : sizeof(half)));
        if (s->learns) r->grad = reserve(shared, outputs * sizeof(half));
        if (s->kind != CONVOLUTION) continue;
        r->rows = reserve(kept, g->kh * g->kw * g->c * padded(g->oc) * sizeof(half));
        r->counts = reserve(kept, count_inputs(g) * sizeof(int32_t));
        bytes = maximum(bytes, s->l.chunks * g->kh * g->kw * padded(g->c) * padded(g->oc) * sizeof(float));
        bytes = maximum(bytes, count_inputs(g) * words(g->c) * sizeof(uint64_t));
        bytes = maximum(bytes, g->n * (sizeof(int64_t) + g->oc * sizeof(float)) + count_outputs(g) * sizeof(int32_t));
    }
    return reserve(shared, bytes);
}

/* bytes[0]: of what FP keeps for BP and WG; bytes[1]: of what one call needs besides. */
int measure_residual(const step *steps, int64_t count, uintptr_t *bytes) {
    record records[count + 1];
    bytes[0] = bytes[1] = 0;
    lay_out(steps, count, bytes, bytes + 1, records);
    return 0;
}

static operands find_operands(const step *steps, int64_t k, float *const *tensors, record *records) {
    const step *s = steps + k;
    return (operands){s, tensors + k * TENSORS, records + k + 1, records + s->source, s->skip < 0 ? NULL : records + s->skip};
}

/* With these constants, the compiler drops the divisions and branches of other neurons. */
INLINE neuron rounding_neuron(int64_t max_spikes) {
    return (neuron){1.f, 1.f, .5f, 1.f, 1.f, 1.f, SOFT, 1, RECTANGLE, (int32_t)max_spikes};
}

/* Scales and rounds the weights into the blocks that `gather` reads. Returns 1 if one is not finite then. */
static int store_rows(const operands *o, int threads) {
    const geometry *g = &o->s->l.forward;
    const int64_t rows = g->kh * g->kw * g->c, c = g->oc;
    const float *weight = o->tensors[WEIGHT], *scale = o->tensors[ROW_SCALE];
    half *out = o->own->rows;
    threads = choose_team(threads, rows > PANEL, rows * c);
    TEAM for (int64_t first; (first = take(&counter) * PANEL) < rows;) {
        mask other = {0};
        for (int64_t row = first; row < minimum(first + PANEL, rows); row++)
            for (int64_t column = 0; column < c; column += BLOCK) {
                const int64_t width = block_units(c - column) * UNIT;
                for (int64_t v = 0, i = column; v < width; v += LANES, i += LANES) {
                    vec w = load(weight, row * c + i, 0, c - i) * load(scale, i, 0, c - i);
                    other |= ~(absolute(w) < 65520.f);
                    store_half(out + column * rows + row * width + v, w);
                }
            }
        failed |= any(other);
    }
    return failed;
}

/* `store_rows` for weights in torch's order. Returns 1 where memory ran out. */
static int arrange_rows(const operands *o, half *rounded, int32_t *invalid, int threads) {
    const geometry *g = &o->s->l.forward;
    to_half(o->tensors[WEIGHT], g->oc * g->c * g->kh * g->kw, rounded, invalid, threads);
    return arranged(&o->s->l, rounded, 0, o->own->rows, threads);
}

INLINE mask sign_of(vec x) { return (mask)x & INT32_MIN; }

/* `fire` for signed neurons. */
INLINE int fire_signed(const neuron *n, vec x, vec slopes, float *state, void *spikes, void *membrane, int64_t at,
                       int64_t left) {
    const mask is_negative = x < 0.f;
    const vec scaled = blend(is_negative, x * slopes, x);
    half counts[LANES], sizes[LANES];
    const int fired = fire(n, absolute(scaled), state, 1, counts, sizes, 0, 1, LANES);
    store(spikes, at, 1, left, (vec)((mask)load_half(counts) | sign_of(scaled)));
    store(membrane, at, 1, left, (vec)((mask)load_half(sizes) | (is_negative & INT32_MIN)));
    return fired;
}

/* Adds bias and skip to the sums, and fires. */
static void finish_forward(const geometry *g, const target *to, int64_t t, int64_t begin, int64_t pixels, const float *acc,
                           int64_t width, int64_t column, float *state) {
    const operands *o = to->context;
    const neuron n = rounding_neuron(o->s->max_spikes);
    const float *factors = o->tensors[FACTORS], *bias = o->tensors[BIAS], unit = o->s->bias_unit;
    const void *skip = o->skip ? o->skip->values : NULL;
    void *values = o->own->values, *membrane = o->own->membrane;
    const int64_t c = g->oc, end = minimum(c, column + width), is_signed = o->s->is_signed;
    int64_t fired = 0;
    for (int64_t p = 0; p < pixels; p++)
        for (int64_t i = column; i < end; i += LANES) {
            const int64_t at = (begin + p) * c + i, left = c - i;
            vec x = load_float(acc + p * width + i - column) + unfused(load(bias, i, 0, left) * unit);
            if (is_signed) {
                fired += fire_signed(&n, x, load(factors, i, 0, left), state, values, membrane, at, left);
                continue;
            }
            if (factors) x += unfused(load(skip, at, 1, left) * load(factors, i, 0, left));
            else if (skip) x += load(skip, at, 0, left);
            if (n.max_spikes) fired += fire(&n, x, state, 1, values, membrane, at, 1, left);
            else store(values, at, 0, left, x);
        }
    __atomic_fetch_add(to->fired + t, fired, __ATOMIC_RELAXED);
}

/* The maximum over windows that may overlap; the first of equal values wins. `backward` adds up its gradient. */
static int run_pool(const operands *o, int backward, int threads) {
    const geometry *g = &o->s->l.forward;
    const int64_t c = g->c, taps = g->kh * g->kw, area = g->oh * g->ow, size = g->h * g->w * c;
    TEAM for (int64_t image; (image = take(&counter)) < g->n;) {
        half *x = (backward ? o->source->grad : (half *)o->source->values) + image * size;
        if (backward && !o->source->has_grad) memset(x, 0, size * sizeof(half));
        for (int64_t p = 0; p < area; p++) {
            int64_t met[taps];
            for (int64_t ky = 0; ky < g->kh; ky++)
                for (int64_t kx = 0; kx < g->kw; kx++) met[ky * g->kw + kx] = meet(g, p / g->ow, p % g->ow, ky, kx) * c;
            for (int64_t i = 0, at = (image * area + p) * c; i < c; i += LANES, at += LANES) {
                uint8_t *winners = (uint8_t *)o->own->membrane + at;
                if (backward) {
                    const vec grad = load(o->own->grad, at, 1, c - i);
                    const mask winner = load_bytes(winners, c - i);
                    for (int32_t j = 0; j < taps; j++)
                        if (met[j] >= 0)
                            store(x, met[j] + i, 1, c - i, load(x, met[j] + i, 1, c - i) + blend(winner == j, grad, splat(0.f)));
                    continue;
                }
                vec best = splat(-__builtin_inff());
                mask winner = {0};
                for (int32_t j = 0; j < taps; j++) {
                    if (met[j] < 0) continue;
                    const vec value = load(x, met[j] + i, 1, c - i);
                    const mask better = value > best;
                    best = larger(value, best);
                    winner = (better & j) | (~better & winner);
                }
                store(o->own->values, at, 1, c - i, best);
                store_bytes(winners, c - i, winner);
            }
        }
    }
    return failed;
}

/* Concatenates channels of maps. `backward` adds the gradient of each part to that of its map. */
static void run_join(const step *steps, int64_t k, record *records, int backward) {
    const step *s = steps + k;
    const record *own = records + k + 1;
    const int64_t pixels = count_outputs(&s->l.forward), c = s->l.forward.oc;
    for (int64_t part = 0, first = 0, count; part < s->part_count; part++, first += count) {
        const int64_t map = s->parts[part][0], start = s->parts[part][1];
        const int64_t channels = map ? steps[map - 1].l.forward.oc : steps->l.forward.c;
        record *source = records + map;
        count = s->parts[part][2] - start;
        for (int64_t p = 0; !backward && p < pixels; p++)
            memcpy((half *)own->values + p * c + first, (half *)source->values + p * channels + start, count * sizeof(half));
        if (!backward || !source->grad || !own->has_grad) continue;
        if (!source->has_grad) memset(source->grad, 0, pixels * channels * sizeof(half));
        source->has_grad = 1;
        for (int64_t p = 0; p < pixels; p++)
            for (int64_t i = 0, at = p * channels + start; i < count; i += LANES, at += LANES) {
                const vec grad = load(own->grad, p * c + first + i, 1, count - i);
                store(source->grad, at, 1, count - i, load(source->grad, at, 1, count - i) + grad);
            }
    }
}

/* Adds the spikes of each image and channel to sums [n][features]. They are whole numbers. */
static void add_features(const geometry *g, const half *spikes, float *sums, int64_t features) {
    const int64_t c = g->oc, area = g->oh * g->ow;
    for (int64_t image = 0; image < g->n; image++, sums += features)
        for (int64_t i = 0; i < c; i += LANES) {
            vec sum = load(sums, i, 0, c - i);
            for (int64_t p = image * area; p < (image + 1) * area; p++) sum += load(spikes, p * c + i, 1, c - i);
            store(sums, i, 0, c - i, sum);
        }
}

/* Whole numbers that rise evenly along an axis, and are 0 in its middle. */
INLINE vec ramp(int64_t place, int64_t length) { return splat((float)(2 * place + 1 - length)); }

/* As `add_features`, with each place weighted by a ramp. */
static void write_moments(const geometry *g, const half *spikes, float *sums, int64_t features) {
    const int64_t c = g->oc;
    for (int64_t image = 0; image < g->n; image++, sums += features)
        for (int64_t i = 0; i < c; i += LANES) {
            vec across = splat(0.f), down = splat(0.f);
            for (int64_t y = 0; y < g->oh; y++)
                for (int64_t x = 0; x < g->ow; x++) {
                    const vec fired = load(spikes, ((image * g->oh + y) * g->ow + x) * c + i, 1, c - i);
                    across += fired * ramp(x, g->ow);
                    down += fired * ramp(y, g->oh);
                }
            store(sums, i, 0, c - i, across);
            store(sums, c + i, 0, c - i, down);
        }
}

/* x -> sums [n][features], or without features the last step's current. They and `numbers` [count][NUMBERS] begin as
 * zeros. *invalid is set where weights are not finite. */
int residual_forward(const step *steps, int64_t count, float *const *tensors, void *x, uintptr_t kept, uintptr_t shared,
                     float *sums, int64_t features, int64_t *numbers, int32_t *invalid, int threads) {
    record records[count + 1];
    void *space = lay_out(steps, count, &kept, &shared, records);
    records[0].values = x;
    if (!features) records[count].values = sums;
    for (int64_t k = 0; k < count; k++, numbers += NUMBERS) {
        const operands o = find_operands(steps, k, tensors, records);
        const layer *l = &o.s->l;
        const geometry *g = &l->forward;
        if (o.s->kind == POOL) run_pool(&o, 0, threads);
        if (o.s->kind == JOIN) run_join(steps, k, records, 0);
        if (o.s->kind != CONVOLUTION) continue;
        if (o.tensors[ROW_SCALE]) *invalid = store_rows(&o, threads);
        else if (arrange_rows(&o, space, invalid, threads)) return 1;
        if (*invalid) return 0;
        int32_t graded;
        pack(o.source->values, 1, count_inputs(g), g->c, space, o.own->counts, &graded, threads);
        tallied(o.own->counts, 1, g, l->input_rows, l->input_columns, l->input_factor, numbers + EVENTS, numbers + FP_OPS);
        const target to = {NULL, NULL, 1, 1, NULL, NULL, 1, numbers + FIRED, finish_forward, &o};
        if (gather_blocks(g, HALVES, o.source->values, (weights){o.own->rows, 1}, &to, 1, threads)) return 1;
        if (o.s->feature >= 0) add_features(g, o.own->values, sums + o.s->feature, features);
        if (o.s->moments) write_moments(g, o.own->values, sums + o.s->moments, features);
    }
    return 0;
}

/* The derivative of signed spikes by their current. */
INLINE vec derive_signed(const neuron *n, vec membrane, vec slopes) {
    return surrogate(above_threshold(absolute(membrane), n), n) * blend(sign_of(membrane) != 0, slopes, splat(1.f));
}

/* Turns the gradient of a step's output into that of its current, in place, and passes it on to the skip. Writes its
 * non-zeros by pixel, and its sums [n][channels]. */
static int run_neurons_backward(const operands *o, const float *feature_grad, int64_t features, int32_t *nonzeros,
                                float *sums, int threads) {
    const geometry *g = &o->s->l.forward;
    threads = choose_team(threads, g->n > 1, count_outputs(g) * g->oc);
    TEAM for (int64_t image; (image = take(&counter)) < g->n;) {
        const neuron n = rounding_neuron(o->s->max_spikes);
        const record own = *o->own, skip = o->skip ? *o->skip : (record){0};
        const int64_t c = g->oc, area = g->oh * g->ow;
        const float *factors = o->tensors[FACTORS];
        const float *of_sum = o->s->feature < 0 ? NULL : feature_grad + image * features + o->s->feature;
        const float *of_moments = o->s->moments ? feature_grad + image * features + o->s->moments : NULL;
        float *sum = memset(sums + image * c, 0, c * sizeof(float));
        for (int64_t p = image * area; p < (image + 1) * area; p++) {
            int32_t found = 0;
            for (int64_t i = 0, at = p * c; i < c; i += LANES, at += LANES) {
                const int64_t left = c - i;
                vec grad = own.has_grad ? load(own.grad, at, 1, left) : splat(0.f);
                if (of_sum) grad += load(of_sum, i, 0, left);
                if (of_moments) {
                    grad += unfused(load(of_moments, i, 0, left) * ramp(p % g->ow, g->ow));
                    grad += unfused(load(of_moments, c + i, 0, left) * ramp(p % area / g->ow, g->oh));
                }
                if (o->s->is_signed) grad *= derive_signed(&n, load(own.membrane, at, 1, left), load(factors, i, 0, left));
                else if (n.max_spikes) grad *= surrogate(above_threshold(load(own.membrane, at, 1, left), &n), &n);
                grad = store_rounded(own.grad, at, 1, left, grad);
                store(sum, i, 0, left, load(sum, i, 0, left) + grad);
                found += __builtin_popcount(nonzero_bits(grad));
                if (!skip.grad) continue;
                if (factors) grad = unfused(grad * load(factors, i, 0, left));
                if (skip.has_grad) grad += load(skip.grad, at, 1, left);
                store(skip.grad, at, 1, left, grad);
            }
            nonzeros[p] = found;
        }
    }
    if (o->skip) o->skip->has_grad = 1;
    return failed;
}

/* Adds up WG's parts to the gradient of the weights before their scale. */
static int collect_rows(const operands *o, const float *partial, int threads) {
    const geometry *g = &o->s->l.forward;
    const int64_t rows = g->kh * g->kw * g->c, c = g->oc, chunks = o->s->l.chunks;
    float *out = o->tensors[WEIGHT_GRAD], *scale = o->tensors[ROW_SCALE];
    threads = choose_team(threads, rows > PANEL, chunks * rows * c);
    TEAM for (int64_t first; (first = take(&counter) * PANEL) < rows;)
        for (int64_t row = first; row < minimum(first + PANEL, rows); row++)
            for (int64_t column = 0; column < c; column += BLOCK) {
                const float *from = partial + column * rows + row * block_units(c - column) * UNIT;
                for (int64_t i = column; i < minimum(c, column + BLOCK); i += LANES, from += LANES) {
                    vec sum = load_float(from);
                    for (int64_t chunk = 1; chunk < chunks; chunk++) sum += load_float(from + chunk * padded(c) * rows);
                    store(out, row * c + i, 0, c - i, sum * load(scale, i, 0, c - i));
                }
            }
    return failed;
}

/* FP's blocks of weights as those of BP. A task is a tap of a block of inputs. */
static int transpose_rows(const geometry *g, const half *rows, half *out, int threads) {
    const int64_t taps = g->kh * g->kw;
    threads = choose_team(threads, taps * words(g->c) > 1, taps * g->c * g->oc);
    TEAM for (int64_t task; (task = take(&counter)) < taps * words(g->c);) {
        const int64_t tap = task % taps, first = task / taps * BLOCK, inputs = minimum(g->c - first, BLOCK);
        const int64_t length = padded(inputs);
        for (int64_t column = 0; column < g->oc; column += BLOCK) {
            const int64_t outputs = minimum(g->oc - column, BLOCK), width = padded(outputs);
            const half *from = rows + column * taps * g->c + (tap * g->c + first) * width;
            half *to = out + first * taps * g->oc + (tap * g->oc + column) * length;
            if (inputs == length && outputs == width) {
                transpose(from, NULL, inputs, outputs, to, NULL, sizeof(half));
                continue;
            }
            for (int64_t j = 0; j < outputs; j++)
                for (int64_t i = 0; i < length; i++) to[j * length + i] = i < inputs ? from[i * width + j] : 0;
        }
    }
    return failed;
}

/* Adds the sums to the gradient that other steps have given a map. */
static void finish_backward(const geometry *g, const target *to, int64_t t, int64_t begin, int64_t pixels, const float *acc,
                            int64_t width, int64_t column, float *state) {
    (void)t, (void)state;
    const int64_t c = g->oc, end = minimum(c, column + width);
    half *grad = to->values;
    for (int64_t p = 0; p < pixels; p++)
        for (int64_t i = column, at = (begin + p) * c + i; i < end; i += LANES, at += LANES)
            store(grad, at, 1, c - i, load(grad, at, 1, c - i) + load_float(acc + p * width + i - column));
}

static int run_conv_backward(const operands *o, const float *feature_grad, int64_t features, void *space,
                             int64_t *numbers, int threads) {
    const layer *l = &o->s->l;
    const geometry *g = &l->forward;
    int64_t *pairs = space;
    float *sums = (float *)(pairs + g->n);
    int32_t *nonzeros = (int32_t *)(sums + g->n * g->oc);
    run_neurons_backward(o, feature_grad, features, nonzeros, sums, threads);
    tallied(nonzeros, 1, &l->backward, l->output_rows, l->output_columns, l->output_factor, numbers + GRADIENTS,
            numbers + BP_OPS);
    if (count_pairs(g, o->own->counts, nonzeros, pairs, 1)) return 1;
    for (int64_t image = 0; image < g->n; image++) numbers[WG_OPS] += pairs[image];
    for (int64_t i = 0; i < g->oc; i++) {
        double sum = 0.;
        for (int64_t image = 0; image < g->n; image++) sum += sums[image * g->oc + i];
        o->tensors[BIAS_GRAD][i] = (float)sum * o->s->bias_unit;
    }
    if (synapse_scatter(g, HALVES, o->source->values, o->own->grad, 1, space, l->chunks, threads)) return 1;
    if (o->tensors[ROW_SCALE]) collect_rows(o, space, threads);
    else if (collect(space, l->chunks, g->oc, g->c, g->kh * g->kw, o->tensors[WEIGHT_GRAD], threads)) return 1;
    if (!o->source->grad) return 0;
    transpose_rows(g, o->own->rows, space, threads);
    const target to = {NULL, NULL, 1, 1, o->source->grad, NULL, 1, NULL, o->source->has_grad ? finish_backward : NULL, NULL};
    return gather_blocks(&l->backward, HALVES, o->own->grad, (weights){space, 1}, &to, 1, threads);
}

/* The gradient of the output -> those of the tensors. x, `kept` and `numbers` are those of `residual_forward`; only the
 * last changes. */
int residual_backward(const step *steps, int64_t count, float *const *tensors, void *x, uintptr_t kept, uintptr_t shared,
                      const float *grad, int64_t features, int64_t *numbers, int threads) {
    record records[count + 1];
    void *space = lay_out(steps, count, &kept, &shared, records);
    records[0].values = x;
    if (!features) {
        const geometry *last = &steps[count - 1].l.forward;
        int32_t overflow; /* the weights' gradients show it */
        to_half(grad, count_outputs(last) * last->oc, records[count].grad, &overflow, threads);
        records[count].has_grad = 1;
    }
    for (int64_t k = count - 1; k >= 0; k--) {
        const operands o = find_operands(steps, k, tensors, records);
        if (!o.s->learns) continue;
        if (o.s->kind == JOIN) {
            run_join(steps, k, records, 1);
            continue;
        }
        if (o.s->kind == POOL) run_pool(&o, 1, threads);
        else if (run_conv_backward(&o, grad, features, space, numbers + k * NUMBERS, threads)) return 1;
        o.source->has_grad = 1;
    }
    return 0;
}
