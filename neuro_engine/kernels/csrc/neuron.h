/* One time step of a leaky integrate-and-fire neuron. The equations are those of neuro_engine/neuron.py. */
#ifndef NEURO_ENGINE_NEURON_H
#define NEURO_ENGINE_NEURON_H

#include "simd.h"

enum { HARD, SOFT, NONE };

/* Matches `_neuron` in native/neuron.py. */
typedef struct {
    float leak, gain, threshold, drop, scale;
    int32_t reset, detach, surrogate, max_spikes;
} neuron;

INLINE vec after_reset(vec h, mask fired, const neuron *n) {
    if (n->reset == HARD) return blend(fired, splat(0.f), h);
    if (n->reset == SOFT) return blend(fired, h - n->drop, h);
    return h;
}

/* In half precision, lanes are rounded when they are stored, and the next step reads the stored value. */
INLINE vec rounded(vec x, int is_half) {
    if (!is_half) return x;
    half stored[LANES];
    store_half(stored, x);
    return load_half(stored);
}

INLINE int fires_several(const neuron *n) { return n->reset == SOFT && n->max_spikes > 1; }

/* A neuron with several spikes in a step has thresholds that are `drop` apart. This is the place of `h` among them. */
INLINE vec level_of(vec h, const neuron *n) { return (h - n->threshold) / n->drop; }
INLINE vec clamp_level(vec level, const neuron *n) { return at_most(positive(level), (float)(n->max_spikes - 1)); }

/* Integrates current `x` on membrane `v` (of the step before; 0 at first), stores membrane and spikes of the first `left`
 * lanes at element `at`, updates `v` and returns how many fired. */
INLINE int fire(const neuron *n, vec x, float *v, int first, void *spikes, void *membrane, int64_t at, int is_half,
                int64_t left) {
    vec h = x * n->gain;
    if (!first) h = h + n->leak * load_float(v);
    h = store_rounded(membrane, at, is_half, left, h);
    mask fires = h >= n->threshold;
    if (fires_several(n)) {
        mask passed = __builtin_convertvector(clamp_level(level_of(h, n), n), mask) + 1;
        vec s = store_rounded(spikes, at, is_half, left, __builtin_convertvector(passed & fires, vec));
        store_float(v, h - unfused(s * n->drop));
    } else {
        store_float(v, after_reset(h, fires, n));
        store_ones(spikes, at, is_half, left, fires);
    }
    uint32_t fired = set_bits(fires);
    if (left < LANES) fired &= (1u << left) - 1; /* lanes after the last channel are not neurons */
    return __builtin_popcount(fired);
}

#endif
