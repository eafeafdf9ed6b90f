/* Neurons with more than a membrane: filtered currents, adaptation, learned leaks and thresholds, a state from an earlier
 * call, and recurrent connections. The equations are those of neuro_engine/neuron.py, and no product in them is fused
 * with a sum. Maps are [steps][pixels][channels]. A task is some pixels at all steps. */
#include "layer.h"

enum { NEURONS = 2048, SAMPLES = 18 }; /* of a task; the latter with recurrent connections */
enum { V, I, A, LATE, VARIABLES };     /* the state: membrane after the reset, current, adaptation, late reset */
enum { STRIP = LANES == 16 ? BLOCK : UNIT }; /* channels of which `multiply` has the sums in registers */

typedef struct {
    vec leak, gain, threshold, drop;
} factors;

INLINE factors factors_at(const sequence *s, int64_t i) {
    vec leak = s->leak ? load(s->leak, i, 0, s->c - i) : splat(s->n.leak);
    vec threshold = s->threshold ? load(s->threshold, i, 0, s->c - i) : splat(s->n.threshold);
    vec gain = s->decay_input ? s->n.gain * (1.f - leak) : splat(s->n.gain);
    return (factors){leak, gain, threshold, s->drops_threshold ? threshold : splat(s->n.drop)};
}

INLINE int64_t task_pixels(const sequence *s) { return s->recurrent ? SAMPLES : maximum(1, NEURONS / maximum(1, s->c)); }
int sequence_tasks(const sequence *s) { return (int)((s->pixels + task_pixels(s) - 1) / task_pixels(s)); }

/* A task's copy of a state is [pixels][VARIABLES][padded channels]. This is where its row k is in the state. */
INLINE int64_t variable_at(const sequence *s, int64_t begin, int64_t k) {
    return (k % VARIABLES * s->pixels + begin + k / VARIABLES) * s->c;
}

static void read_state(const sequence *s, const float *state, int64_t begin, int64_t count, float *own) {
    memset(own, 0, count * VARIABLES * padded(s->c) * sizeof(float));
    for (int64_t k = 0; state && k < count * VARIABLES; k++)
        memcpy(own + k * padded(s->c), state + variable_at(s, begin, k), s->c * sizeof(float));
}

static void write_state(const sequence *s, const float *own, int64_t begin, int64_t count, float *state) {
    for (int64_t k = 0; state && k < count * VARIABLES; k++)
        memcpy(state + variable_at(s, begin, k), own + k * padded(s->c), s->c * sizeof(float));
}

/* The recurrent weights as floats [strips][c][width], with zeros after the last channel. Strips are of the outputs for FP,
 * and of the inputs for BP. Returns NULL if there is not enough memory. */
static float *cut_weights(const sequence *s, int backward, int64_t width) {
    int64_t c = s->c, strips = (c + width - 1) / width, size = s->is_half ? sizeof(half) : sizeof(float);
    float *out = scratch(strips * c * width * sizeof(float) + c * c * size);
    if (!out) return NULL;
    void *transposed = out + strips * c * width;
    if (!backward) transpose(s->recurrent, NULL, c, c, transposed, NULL, size);
    memset(out + (strips - 1) * c * width, 0, c * width * sizeof(float));
    for (int64_t strip = 0; strip < strips; strip++)
        for (int64_t row = 0; row < c; row++)
            widen(backward ? s->recurrent : transposed, s->is_half, row * c + strip * width,
                  minimum(width, c - strip * width), out + (strip * c + row) * width);
    return out;
}

/* The current that the spikes of one sample cause, from element `at` on. */
static void sum_recurrent(const sequence *s, const void *spikes, int64_t at, const float *rows, int32_t *events,
                          float *values, float *out) {
    int64_t c = s->c, count = 0;
    for (int64_t i = 0; i < c; i += LANES) {
        vec x = load(spikes, at + i, s->is_half, c - i);
        store_float(values + i, x);
        for (uint32_t set = nonzero_bits(x); set; set &= set - 1) events[count++] = (int32_t)(i + __builtin_ctz(set));
    }
    for (int64_t column = 0; column < c; column += BLOCK, rows += c * BLOCK) {
        vec sum[BLOCK / LANES] = {0};
        for (int64_t j = 0; j < count; j++)
            for (int64_t v = 0; v < BLOCK / LANES; v++)
                sum[v] += splat(values[events[j]]) * load_float(rows + events[j] * BLOCK + v * LANES);
        for (int64_t v = 0; v < BLOCK / LANES; v++) store_float(out + column + v * LANES, sum[v]);
    }
}

INLINE vec reset(const sequence *s, const factors *f, vec h, vec spikes) {
    if (s->n.reset == HARD) return unfused(h * (1.f - spikes));
    return s->n.reset == SOFT && !s->late ? h - unfused(spikes * f->drop) : h;
}

/* One step of a register of neurons at element `at`, from channel i on. Returns how many fired. */
INLINE int step_forward(const sequence *s, vec x, float *state, int64_t at, int64_t i, int is_half, int64_t left) {
    const int64_t row = padded(s->c);
    const factors f = factors_at(s, i);
    if (s->synapse_leak) store_float(state + I * row, x = x + unfused(s->synapse_leak * load_float(state + I * row)));
    vec h = unfused(f.gain * x) + unfused(f.leak * load_float(state + V * row)), threshold = f.threshold;
    if (s->late) h -= load_float(state + LATE * row);
    h = store_rounded(s->membrane, at, is_half, left, h);
    vec a = load_float(state + A * row);
    if (s->adaptation && s->adapted) store(s->adapted, at, 0, left, a);
    if (s->adaptation) threshold += unfused(s->adaptation * a);
    mask fires = h >= threshold, passed = fires & 1;
    if (fires_several(&s->n))
        passed = fires & (__builtin_convertvector(clamp_level((h - threshold) / f.drop, &s->n), mask) + 1);
    vec spikes = store_rounded(s->spikes, at, is_half, left, __builtin_convertvector(passed, vec));
    if (s->adaptation) store_float(state + A * row, unfused(s->adaptation_leak * a) + spikes);
    if (s->late) store_float(state + LATE * row, f.drop * spikes);
    store_float(state + V * row, reset(s, &f, h, spikes));
    return __builtin_popcount(set_bits(fires) & (left < LANES ? (1u << left) - 1 : ~0u));
}

/* One step of a task's pixels, which begin at element `at`. `more` is their recurrent current [count][padded channels] or
 * NULL. With `whole`, the maps are halves whose channels fill their registers. Returns how many fired. */
INLINE int64_t fire_pixels(const sequence s, int whole, const float *current, const float *more, float *state, int64_t at,
                           int64_t count) {
    const int64_t c = s.c, row = padded(c);
    int64_t spiked = 0;
    for (int64_t p = 0; p < count; p++)
        for (int64_t i = 0; i < c; i += LANES) {
            const int64_t left = whole ? LANES : c - i;
            vec x = load(current, p * c + i, 0, left);
            if (more) x += load_float(more + p * row + i);
            spiked += step_forward(&s, x, state + p * VARIABLES * row + i, at + p * c + i, i, whole || s.is_half, left);
        }
    return spiked;
}

/* `fire_pixels`, which is faster where the compiler knows these settings. */
SEPARATE int64_t fire_known(sequence s, const float *current, const float *more, float *state, int64_t at, int64_t count) {
    if (!has_whole_halves(s.is_half, s.c) || fires_several(&s.n)) return fire_pixels(s, 0, current, more, state, at, count);
    s.n.max_spikes = 1;
    if (s.synapse_leak || s.adaptation || s.threshold) return fire_pixels(s, 1, current, more, state, at, count);
    s.synapse_leak = s.adaptation = 0.f, s.threshold = NULL;
    return fire_pixels(s, 1, current, more, state, at, count);
}

/* current [steps, or 1 if it is constant][pixels][c] -> spikes, membrane, adapted, and the state `after` the last step
 * unless that is NULL. fired[steps] counts who fired. `rows` are the recurrent weights after `cut_weights`, or NULL. */
int fire_sequence(const sequence *given, const float *rows, const float *current, int constant, float *after,
                  int64_t *fired, int threads) {
    const sequence copy = *given, *s = &copy;
    const int64_t c = s->c, row = padded(c), block = task_pixels(s);
    TEAM {
        float *state = scratch(((block * (VARIABLES + 1) + 1) * row + BLOCK) * sizeof(float));
        float *values = state + block * VARIABLES * row, *more = values + row;
        int32_t *events = scratch(row * sizeof(int32_t));
        failed = !state || !events;
        for (int64_t begin; !failed && (begin = take(&counter) * block) < s->pixels;) {
            int64_t count = minimum(block, s->pixels - begin);
            read_state(s, s->before, begin, count, state);
            for (int64_t t = 0; t < s->steps; t++) {
                const void *last = !rows ? NULL : t ? s->spikes : s->spikes_before;
                const int64_t at = (t * s->pixels + begin) * c;
                for (int64_t p = 0; last && p < count; p++)
                    sum_recurrent(s, last, (t ? at - s->pixels * c : at) + p * c, rows, events, values, more + p * row);
                add_shared(fired + t, fire_known(copy, current + (constant ? begin * c : at), last ? more : NULL, state,
                                                 at, count));
            }
            write_state(s, state, begin, count, after);
        }
        free(events);
        free(state);
    }
    return failed;
}

/* `fire_sequence` with the recurrent weights of `s`. */
int sequence_forward(const sequence *s, const float *current, int constant, float *after, int64_t *fired, int threads) {
    float *rows = s->recurrent ? cut_weights(s, 0, BLOCK) : NULL;
    int failed = (s->recurrent && !rows) || fire_sequence(s, rows, current, constant, after, fired, threads);
    free(rows);
    return failed;
}

/* What the learned leak does to the membrane h at element `at` of step t: dh / dleak. */
INLINE vec leak_effect(const sequence *s, const factors *f, vec h, int64_t t, int64_t at, int is_half, int64_t left) {
    int64_t step = s->pixels * s->c;
    vec v = splat(0.f), late = v;
    if (t) {
        vec spikes = load(s->spikes, at - step, is_half, left);
        v = reset(s, f, load(s->membrane, at - step, is_half, left), spikes);
        if (s->late) late = unfused(f->drop * spikes);
    } else if (s->before) {
        v = load(s->before + V * step, at, 0, left), late = load(s->before + LATE * step, at, 0, left);
    }
    if (!s->decay_input) return v;
    vec rest = 1.f - f->leak;
    return (v - h - late) / blend(rest > 0x1p-23f, rest, splat(0x1p-23f));
}

/* One step back of a register of neurons, from the gradient `ds` of their spikes. `state` is the gradient of the state,
 * and sums[2][padded channels] those of leak and threshold. Returns the gradient of the current. */
INLINE vec step_backward(const sequence *s, vec ds, float *state, float *sums, int64_t t, int64_t at, int64_t i,
                         int is_half, int64_t left) {
    const int64_t row = padded(s->c);
    const factors f = factors_at(s, i);
    const neuron *n = &s->n;
    vec h = load(s->membrane, at, is_half, left), spikes = load(s->spikes, at, is_half, left);
    vec dv = load_float(state + V * row), da = load_float(state + A * row), threshold = f.threshold;
    if (s->adaptation) threshold += unfused(s->adaptation * load(s->adapted, at, 0, left));
    vec above = h - threshold;
    if (fires_several(n)) above -= unfused(((clamp_level(above / f.drop, n) + 0x1p23f) - 0x1p23f) * f.drop);
    if (!n->detach && s->adaptation) ds += da;
    if (!n->detach && n->reset != NONE) ds -= unfused(dv * (n->reset == HARD ? h : f.drop));
    vec through = unfused(ds * unfused(surrogate(above, n)));
    vec dh = through + (n->reset == HARD ? unfused(dv * (1.f - spikes)) : dv);
    if (s->leak) store_float(sums, load_float(sums) + unfused(dh * leak_effect(s, &f, h, t, at, is_half, left)));
    if (s->threshold) {
        vec by_reset = s->late ? load_float(state + LATE * row) : -dv;
        if (n->reset != SOFT || !s->drops_threshold) by_reset = splat(0.f);
        store_float(sums + row, load_float(sums + row) + (unfused(by_reset * spikes) - through));
    }
    if (s->adaptation) store_float(state + A * row, unfused(s->adaptation_leak * da) - unfused(s->adaptation * through));
    if (s->late) store_float(state + LATE * row, -dh);
    store_float(state + V * row, f.leak * dh);
    vec g = unfused(f.gain * dh);
    if (s->synapse_leak) store_float(state + I * row, s->synapse_leak * (g += load_float(state + I * row)));
    return g;
}

/* The gradients of the spikes, and of the state after the last step or NULL -> those of the current, of the state before
 * the first step and of `spikes_before`, and by task those of leak and threshold: sums[task][2][c]. The recurrent synapse
 * multiplies everything, because hardly a gradient is 0 after many steps. */
int sequence_backward(const sequence *given, const void *grad, const float *grad_after, float *grad_current,
                      float *grad_before, void *grad_spikes_before, float *sums, int threads) {
    const sequence copy = *given, *s = &copy;
    const int64_t c = s->c, row = padded(c), block = task_pixels(s), is_half = s->is_half;
    float *rows = s->recurrent ? cut_weights(s, 1, STRIP) : NULL;
    TEAM {
        float *state = scratch(((block * (VARIABLES + 2) + 2) * row + block * STRIP) * sizeof(float));
        float *stored = state + block * VARIABLES * row, *sum = stored + block * row, *error = sum + 2 * row;
        int32_t *starts = scratch((block + c) * sizeof(int32_t)), *terms = starts + block;
        failed = !state || !starts || (s->recurrent && !rows);
        for (int64_t k = 0; !failed && k < block + c; k++) starts[k] = (int32_t)(k < block ? k * row : k - block);
        for (int64_t task; !failed && (task = take(&counter)) * block < s->pixels;) {
            int64_t begin = task * block, count = minimum(block, s->pixels - begin);
#define ERROR(P, I) load_float(error + ((I) / STRIP * block + (P)) * STRIP + (I) % STRIP) /* [strips][block][STRIP] */
            read_state(s, grad_after, begin, count, state);
            memset(sum, 0, 2 * row * sizeof(float));
            for (int64_t t = s->steps - 1; t >= 0; t--) {
                for (int64_t p = 0; p < count; p++)
                    for (int64_t i = 0, at = (t * s->pixels + begin + p) * c; i < c; i += LANES, at += LANES) {
                        vec ds = load(grad, at, is_half, c - i);
                        float *own = state + p * VARIABLES * row + i;
                        if (rows && t < s->steps - 1) ds = rounded(ds + rounded(ERROR(p, i), is_half), is_half);
                        vec g = is_half && c - i >= LANES /* faster for the common case */
                                    ? step_backward(s, ds, own, sum + i, t, at, i, 1, LANES)
                                    : step_backward(s, ds, own, sum + i, t, at, i, is_half, c - i);
                        store(grad_current, at, 0, c - i, g);
                        if (rows) store_float(stored + p * row + i, rounded(g, is_half));
                    }
                for (int64_t i = 0; rows && (t || grad_spikes_before) && i < c; i += STRIP)
                    multiply(stored, starts, count, terms, c, rows + i * c, STRIP, 0, error + i * block);
            }
            for (int64_t p = 0; grad_spikes_before && p < count; p++)
                for (int64_t i = 0; i < c; i += LANES)
                    store(grad_spikes_before, (begin + p) * c + i, is_half, c - i, ERROR(p, i));
            write_state(s, state, begin, count, grad_before);
            copy_bytes(sums + task * 2 * c, sum, c * sizeof(float));
            copy_bytes(sums + (task * 2 + 1) * c, sum + row, c * sizeof(float));
        }
        free(starts);
        free(state);
    }
    free(rows);
    return failed;
}
