/* One time step of a leaky integrate-and-fire neuron. The equations are those of neuro_engine/neuron.py. */
#ifndef NEURO_ENGINE_NEURON_H
#define NEURO_ENGINE_NEURON_H

#include "simd.h"

enum { HARD, SOFT, NONE };
enum { RECTANGLE, TRIANGLE, ATAN, FAST_SIGMOID, SIGMOID, ERF };

/* Matches `NeuronStruct` in native/neuron.py. */
typedef struct {
    float leak, gain, threshold, drop, scale, factor;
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

INLINE int is_default(const neuron *n) { return n->reset == HARD && n->detach && n->surrogate == TRIANGLE; }
INLINE int fires_several(const neuron *n) { return n->reset == SOFT && n->max_spikes > 1; }

/* A neuron with several spikes in a step has thresholds that are `drop` apart. This is the place of `h` among them. */
INLINE vec level_of(vec h, const neuron *n) { return (h - n->threshold) / n->drop; }
INLINE vec clamp_level(vec level, const neuron *n) { return at_most(positive(level), (float)(n->max_spikes - 1)); }

/* Integrates current `x` on membrane `v` (of the step before; 0 at first). Stores the first `left` lanes of the result at
 * element `at`, and returns it as it is stored. */
INLINE vec charge(const neuron *n, vec x, const float *v, int first, void *membrane, int64_t at, int is_half,
                  int64_t left) {
    vec h = x * n->gain;
    if (!first) h = unfused(h) + n->leak * load_float(v);
    return store_rounded(membrane, at, is_half, left, h);
}

/* `charge`, and then stores the spikes, updates `v` and returns how many fired. */
INLINE int fire(const neuron *n, vec x, float *v, int first, void *spikes, void *membrane, int64_t at, int is_half,
                int64_t left) {
    const vec h = charge(n, x, v, first, membrane, at, is_half, left);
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

/* e^-x for x >= 0, as 2^-n e^r with |r| <= ln(2) / 2 and the Taylor series of e^r; 0 where no normal float is as small. */
INLINE vec decay(vec x) {
    mask inside = x < 87.f;
    x = blend(inside, x, splat(0.f));
    mask n = __builtin_convertvector(x * 1.44269504f + 0.5f, mask);
    vec whole = __builtin_convertvector(n, vec), sum = splat(1.f);
    vec r = (whole * 0.693359375f - x) - whole * 2.12194440e-4f; /* ln(2) in two parts: the first product is exact */
    for (int k = 7; k; k--) sum = sum * (r * (1.f / k)) + 1.f;
    return blend(inside, sum * (vec)((127 - n) << 23), splat(0.f));
}

INLINE vec surrogate(vec x, const neuron *n) {
    float k = n->scale, m = n->factor;
    vec size = absolute(x);
    if (n->surrogate == RECTANGLE) return blend(size < 0.5f / k, splat(m * k), splat(0.f));
    if (n->surrogate == TRIANGLE) return positive(k - size) * (m / (k * k));
    if (n->surrogate == ATAN) {
        vec y = x * (1.57079632679489662f * k);
        return 0.5f * m * k / (y * y + 1.f);
    }
    if (n->surrogate == SIGMOID) {
        vec e = decay(absolute(x * k)); /* sharing size * k would keep the sum below from being fused */
        return m * k * e / ((e + 1.f) * (e + 1.f));
    }
    if (n->surrogate == ERF) return 0.564189583547756287f * m * k * decay(unfused(x * x * (k * k)));
    vec y = size * k + 1.f;
    return m / (y * y);
}

/* The membrane minus the nearest threshold. */
INLINE vec above_threshold(vec h, const neuron *n) {
    if (!fires_several(n)) return h - n->threshold;
    vec nearest = (clamp_level(level_of(h, n), n) + 0x1p23f) - 0x1p23f; /* rounds to a whole number, ties to even */
    return (h - n->threshold) - unfused(nearest * n->drop);
}

#endif
