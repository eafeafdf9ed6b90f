/* BP of the default neuron in half precision, where the channels fill their registers. It serves neuron.c and pooled.c. */
#ifndef NEURO_ENGINE_DEFAULT_NEURON_H
#define NEURO_ENGINE_DEFAULT_NEURON_H

#include "layer.h"

enum { NEURONS = 2048 }; /* approximate number of neurons in a block */

INLINE int64_t block_pixels(int64_t channels) {
    return channels >= NEURONS ? 1 : channels ? NEURONS / channels : NEURONS;
}

/* For a gradient that is that of a pool over 2 x 2 windows. */
typedef struct {
    const uint16_t *winners; /* [steps][pixels][c / UNIT]: a bit for each neuron that gets its window's gradient */
    const int64_t *windows;  /* of the block's pixels, in a step */
} pooling;

/* `backward` of neuron.c for the block of pixels begin..end. `pool` may be NULL. */
INLINE void backward_default(const neuron *given, const half *grad, const pooling *pool, const half *membrane,
                             half *grad_current, int constant, float *sums, int32_t *nonzeros, int64_t steps,
                             int64_t pixels, int64_t c, int64_t begin, int64_t end, float *state, float *total) {
    neuron n = *given;
    n.surrogate = TRIANGLE;
    int64_t count = end - begin;
    if (c < LANES) return; /* tells the compiler that the inner loop runs, so it takes a division out of it */
    memset(state, 0, count * c * sizeof(float));
    if (constant) memset(total, 0, count * c * sizeof(float));
    for (int64_t t = steps - 1; t >= 0; t--) {
        int64_t from = (t * pixels + begin) * c, first = (constant ? 0 : t * pixels) + begin;
        int last = !constant || !t;
        int64_t ahead = t ? -pixels * c : (steps - 1) * pixels * c + count * c; /* what is read next lies far away */
        const uint16_t *winners = pool ? pool->winners + from / UNIT : NULL;
        for (int64_t p = 0, k = 0; p < count; p++) {
            const half *by_spike = pool ? grad + (t * (pixels / 4) + pool->windows[p]) * c : grad + from + k;
            int32_t found = 0;
            for (int64_t i = 0; i < c; i += LANES, k += LANES) {
                __builtin_prefetch(membrane + from + k + ahead);
                __builtin_prefetch(by_spike + i + (pool ? ahead / 4 : ahead));
                vec h = load_half(membrane + from + k), ds = load_half(by_spike + i);
                if (pool) ds = select_lanes(winners[(uint64_t)k / UNIT] >> (LANES < UNIT ? (uint64_t)k % UNIT : 0), ds);
                vec dh = ds * surrogate(h - n.threshold, &n);
                dh = unfused(dh) + unless_reaching(h, n.threshold, load_float(state + k));
                store_float(state + k, n.leak * dh);
                vec g = unfused(dh * n.gain);
                if (constant) store_float(total + k, g = g + load_float(total + k));
                if (!last) continue;
                g = store_rounded(grad_current, first * c + k, 1, LANES, g);
                store_float(sums + i, load_float(sums + i) + g);
                found += __builtin_popcount(nonzero_bits(g));
            }
            if (last) nonzeros[first + p] = found;
        }
    }
}

#endif
