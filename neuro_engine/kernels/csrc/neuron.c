/* Multi-step leaky integrate-and-fire neurons: all time steps of a block of neurons while it is in the cache. Maps are
 * [steps][pixels][channels]. */
#include "layer.h"

int64_t neuron_tasks(int64_t pixels, int64_t c) { return (pixels + block_pixels(c) - 1) / block_pixels(c); }

/* A current as it is stored, what normalises it (scale[c] current + shift[c]) or NULL, and what is added then or NULL. */
typedef struct {
    const void *values;
    int is_half, constant;
    const float *scale, *shift;
    const void *skip;
    int skip_is_half;
} currents;

INLINE vec normalised(const currents *x, int64_t at, int64_t i, int64_t left) {
    vec v = load(x->values, at, x->is_half, left);
    return x->scale ? unfused(v * load(x->scale, i, 0, left)) + load(x->shift, i, 0, left) : v;
}

INLINE void forward_steps(const neuron *n, const currents *x, int has_skip, int whole, void *spikes, void *membrane,
                          int is_half, int64_t *fired, int64_t steps, int64_t pixels, int64_t c, int64_t begin,
                          int64_t end, float *state) {
    for (int64_t t = 0; t < steps; t++) {
        int64_t count = 0;
        for (int64_t p = begin; p < end; p++)
            for (int64_t i = 0; i < c; i += LANES) {
                int64_t at = p * c + i, left = whole ? LANES : c - i;
                vec now = normalised(x, (x->constant ? 0 : t * pixels * c) + at, i, left);
                if (has_skip) now += load(x->skip, t * pixels * c + at, x->skip_is_half, left);
                count += fire(n, now, state + (p - begin) * (c + LANES) + i, !t, spikes, membrane,
                              t * pixels * c + at, is_half, left);
            }
        fired[t] += count;
    }
}

/* A test for a shortcut in the inner loop would slow down the layers that have none. With `whole`, the channels fill
 * their registers. */
INLINE void forward(const neuron *n, const currents *x, int whole, void *spikes, void *membrane, int is_half,
                    int64_t *fired, int64_t steps, int64_t pixels, int64_t c, int64_t begin, int64_t end, float *state) {
    if (x->skip) forward_steps(n, x, 1, whole, spikes, membrane, is_half, fired, steps, pixels, c, begin, end, state);
    else forward_steps(n, x, 0, whole, spikes, membrane, is_half, fired, steps, pixels, c, begin, end, state);
}

/* current [steps or 1][pixels][c], skip [steps][pixels][c] or NULL -> spikes, membrane [steps][pixels][c];
 * fired[task][steps] counts who fired. */
int neuron_forward(const neuron *n, const void *current, int current_is_half, int constant, const float *scale,
                   const float *shift, const void *skip, int skip_is_half, void *spikes, void *membrane, int is_half,
                   int64_t *fired, int64_t steps, int64_t pixels, int64_t c, int threads) {
    int64_t block = block_pixels(c), tasks = neuron_tasks(pixels, c);
    const currents given = {current, current_is_half, constant, scale, shift, skip, skip_is_half};
    TEAM {
        float *state = scratch(block * (c + LANES) * sizeof(float));
        failed = !state;
        for (int64_t task; !failed && (task = take(&counter)) < tasks;) {
            int64_t begin = task * block, end = minimum(begin + block, pixels);
            int64_t *count = fired + task * steps;
            neuron k = *n;
            currents x = given;
#define FORWARD(WHOLE, IS_HALF) forward(&k, &x, WHOLE, spikes, membrane, IS_HALF, count, steps, pixels, c, begin, end, state)
            if (has_whole_halves(is_half, c) && x.is_half && x.scale) { /* faster for the common cases */
                x.is_half = 1;
                if (k.reset == HARD) k.reset = HARD, FORWARD(1, 1);
                else if (fires_several(&k)) k.reset = SOFT, FORWARD(1, 1);
                else k.max_spikes = 1, FORWARD(1, 1);
            } else if (k.reset == HARD && is_half && !x.is_half && !x.scale) {
                k.reset = HARD, x.is_half = 0, x.scale = NULL;
                FORWARD(0, 1);
            } else if (k.reset == HARD && !is_half && !x.is_half && !x.scale) {
                k.reset = HARD, x.is_half = 0, x.scale = NULL;
                FORWARD(0, 0);
            } else if (fires_several(&k) && is_half && !x.is_half && !x.scale) {
                k.reset = SOFT, x.is_half = 0, x.scale = NULL;
                FORWARD(0, 1);
            } else {
                FORWARD(0, is_half);
            }
        }
        free(state);
    }
    return failed;
}

/* For a current that is used elsewhere, too: its gradient from there or NULL, and where the sum of both goes before it is
 * rounded. */
typedef struct {
    const float *more;
    float *total;
} both;

/* grad of the spikes, membrane -> grad of the current ([steps or 1][pixels][c]; summed over the steps where the current
 * is constant), how many of it are not 0 by pixel, and by channel its sum and, with a current (of the same type), the sum
 * of its products with it: sums[task][2][c]. */
INLINE void backward(const neuron *n, const void *grad, const void *membrane, void *grad_current, int is_half,
                     int constant, const void *current, const both *uses, float *sums, int32_t *nonzeros,
                     int64_t steps, int64_t pixels, int64_t c, int64_t begin, int64_t end, float *state,
                     float *total) {
    for (int64_t t = steps - 1; t >= 0; t--)
        for (int64_t p = begin; p < end; p++) {
            int32_t count = 0;
            for (int64_t i = 0; i < c; i += LANES) {
                int64_t j = p * c + i, at = t * pixels * c + j, left = c - i;
                int64_t k = (p - begin) * (c + LANES) + i;
                vec h = load(membrane, at, is_half, left);
                vec phi = surrogate(above_threshold(h, n), n);
                vec dh = load(grad, at, is_half, left) * phi;
                if (t < steps - 1 && fires_several(n)) { /* rounds as neuron.py does */
                    vec dv = load_float(state + k), ds = load(grad, at, is_half, left);
                    dh = unfused((n->detach ? ds : ds - unfused(dv * n->drop)) * phi) + dv;
                } else if (t < steps - 1) {
                    vec dv = load_float(state + k);
                    mask fired = h >= n->threshold;
                    vec through = n->reset == HARD ? blend(fired, splat(0.f), dv) : dv;
                    if (!n->detach && n->reset == HARD) through = through - dv * h * phi;
                    if (!n->detach && n->reset == SOFT) through = through - dv * n->drop * phi;
                    dh = dh + through;
                }
                store_float(state + k, n->leak * dh);
                vec g = dh * n->gain;
                if (constant) {
                    g = t < steps - 1 ? g + load_float(total + k) : g;
                    store_float(total + k, g);
                    if (t) continue;
                }
                g = rounded(g, is_half);
                if (uses) {
                    if (uses->more) g = g + load(uses->more, at, 0, left);
                    store(uses->total, at, 0, left, g);
                    g = rounded(g, is_half);
                }
                store(grad_current, constant ? j : at, is_half, left, g);
                store_float(sums + i, load_float(sums + i) + g);
                if (current) {
                    float *products = sums + c + LANES + i;
                    vec y = load(current, constant ? j : at, is_half, left);
                    store_float(products, load_float(products) + g * y);
                }
                count += __builtin_popcount(nonzero_bits(g));
            }
            if (!constant || !t) nonzeros[(constant ? 0 : t * pixels) + p] = count;
        }
}

int neuron_backward(const neuron *n, const void *grad, const void *membrane, void *grad_current, int is_half,
                    int constant, const void *current, const float *more, float *total, float *sums, int32_t *nonzeros,
                    int64_t steps, int64_t pixels, int64_t c, int threads) {
    int64_t block = block_pixels(c), tasks = neuron_tasks(pixels, c), size = block * (c + LANES);
    if (has_whole_halves(is_half, c) && !total) {
        const spike_gradients maps = {grad, membrane, current, grad_current, nonzeros, steps, pixels, c, constant, 0, NULL, NULL};
        return halves_backward(n, &maps, sums, threads);
    }
    const both given = {more, total}, *uses = total ? &given : NULL;
    TEAM {
        float *state = scratch(2 * size * sizeof(float)), *sum = scratch(2 * (c + LANES) * sizeof(float));
        failed = !state || !sum;
        for (int64_t task; !failed && (task = take(&counter)) < tasks;) {
            int64_t begin = task * block, end = minimum(begin + block, pixels);
            neuron k = *n;
            memset(sum, 0, 2 * (c + LANES) * sizeof(float));
            int usual = is_default(&k); /* faster for the common cases */
            if (usual && is_half) {
                k.reset = HARD, k.detach = 1, k.surrogate = TRIANGLE;
                backward(&k, grad, membrane, grad_current, 1, constant, current, uses, sum, nonzeros, steps, pixels,
                         c, begin, end, state, state + size);
            } else if (usual) {
                k.reset = HARD, k.detach = 1, k.surrogate = TRIANGLE;
                backward(&k, grad, membrane, grad_current, 0, constant, current, uses, sum, nonzeros, steps, pixels,
                         c, begin, end, state, state + size);
            } else if (fires_several(&k)) {
                backward(&k, grad, membrane, grad_current, is_half, constant, current, uses, sum, nonzeros, steps, pixels,
                         c, begin, end, state, state + size);
            } else {
                k.max_spikes = 1; /* the branch for several would change which products the compiler fuses */
                backward(&k, grad, membrane, grad_current, is_half, constant, current, uses, sum, nonzeros, steps, pixels,
                         c, begin, end, state, state + size);
            }
            copy_bytes(sums + task * 2 * c, sum, c * sizeof(float));
            copy_bytes(sums + (task * 2 + 1) * c, sum + c + LANES, c * sizeof(float));
        }
        free(state);
        free(sum);
    }
    return failed;
}

/* For the gradient of a leak: by channel, the sum of grad_current[t] times the membrane of step t - 1 after its reset,
 * with `decay_input` minus the membrane of step t: sums[task][c]. */
int leak_sums(const neuron *given, const void *grad_current, const void *membrane, int is_half, int decay_input,
              float *sums, int64_t steps, int64_t pixels, int64_t c, int threads) {
    const neuron n = *given;
    const int64_t block = block_pixels(c), step = pixels * c;
    TEAM for (int64_t task; (task = take(&counter)) * block < pixels;)
        for (int64_t i = 0, end = minimum((task + 1) * block, pixels); i < c; i += LANES) {
            vec total = splat(0.f);
            for (int64_t t = 0; t < steps; t++) {
                vec sum = splat(0.f);
                for (int64_t at = t * step + task * block * c + i; at < t * step + end * c; at += c) {
                    const vec before = t ? load(membrane, at - step, is_half, c - i) : splat(0.f);
                    vec effect = t ? after_reset(before, before >= n.threshold, &n) : before;
                    if (decay_input) effect -= load(membrane, at, is_half, c - i);
                    sum += unfused(load(grad_current, at, is_half, c - i) * effect);
                }
                total += sum;
            }
            store(sums, task * c + i, 0, c - i, total);
        }
    return failed;
}

/* Neurons that never fire: membrane[t] = leak membrane[t - 1] + gain current[t], for maps [steps][count]. `backward` is
 * the transpose. */
int integrate(const float *x, float leak, float gain, int backward, int64_t steps, int64_t count, float *out,
              int threads) {
    (void)threads;
    for (int64_t i = 0; i < count; i += LANES) {
        vec h = splat(0.f);
        for (int64_t step = 0; step < steps; step++) {
            int64_t at = (backward ? steps - 1 - step : step) * count + i;
            vec now = unfused(load(x, at, 0, count - i) * (backward ? 1.f : gain));
            h = step && leak ? now + leak * h : now;
            store(out, at, 0, count - i, h * (backward ? gain : 1.f));
        }
    }
    return 0;
}
