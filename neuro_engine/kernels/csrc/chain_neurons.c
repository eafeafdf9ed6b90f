/* The neurons of a prediction, with their batch norm. They take the sums of a synapse while those are in the cache, and
 * store nothing for BP. The equations are those of neuro_engine/neuron.py. */
#include "chain.h"

enum { CURRENT, ADAPTATION, LATE_RESET }; /* the MORE_VARIABLES, a register of each */

/* One register of channels in a run of pixels, at one time step. */
typedef struct {
    const float *sums; /* [pixels][width] */
    float *membranes;  /* the same, after the reset */
    float *more;       /* [pixels][more_width] */
    void *spikes;      /* the map, in which the register's first pixel is at element `at` */
    int64_t at, channel, pixels, width, more_width;
    int64_t whole_pixels; /* at so many, all lanes may be stored */
} strip;

INLINE vec load_or(const float *x, int64_t at, int64_t left, float otherwise) {
    return x ? load(x, at, 0, left) : splat(otherwise);
}

/* `is_simple` promises halves, one spike, and no state but the membrane. Returns how many neurons fired. */
INLINE int64_t fire_strip(const sequence *given, const tensors *t, const strip r, int is_simple, int reset, int first) {
    const sequence s = *given;
    const int is_half = is_simple || s.is_half;
    const int64_t left = s.c - r.channel;
    const vec scale = load_or(t->scale, r.channel, left, 1.f), bias = load_or(t->bias, r.channel, left, 0.f);
    const vec leak = load_or(t->leak, r.channel, left, s.n.leak);
    const vec base = load_or(t->threshold, r.channel, left, s.n.threshold);
    const vec gain = s.decay_input ? s.n.gain * (1.f - leak) : splat(s.n.gain);
    const vec drop = s.drops_threshold ? base : splat(s.n.drop);
    const int filters = !is_simple && s.synapse_leak, adapts = !is_simple && s.adaptation, late = !is_simple && s.late;
    const int several = !is_simple && fires_several(&s.n);
    mask fired = {0};
    for (int64_t p = 0; p < r.pixels; p++) {
        vec *more = (vec *)(r.more + p * r.more_width);
        vec x = load_float(r.sums + p * r.width) * scale + bias, threshold = base;
        if (filters) x = more[CURRENT] = first ? x : x + unfused(s.synapse_leak * more[CURRENT]);
        vec h = unfused(gain * x);
        if (!first) h += unfused(leak * load_float(r.membranes + p * r.width));
        if (!first && late) h -= more[LATE_RESET];
        if (!first && adapts) threshold += unfused(s.adaptation * more[ADAPTATION]);
        h = rounded(h, is_half);
        mask fires = h >= threshold;
        vec spikes = blend(fires, splat(1.f), splat(0.f));
        if (several) {
            mask passed = __builtin_convertvector(clamp_level((h - threshold) / drop, &s.n), mask) + 1;
            spikes = rounded(__builtin_convertvector(passed & fires, vec), is_half);
        }
        if (adapts) more[ADAPTATION] = first ? spikes : spikes + unfused(s.adaptation_leak * more[ADAPTATION]);
        if (late) more[LATE_RESET] = drop * spikes;
        else if (reset == HARD) h = blend(fires, splat(0.f), h);
        else if (reset == SOFT) h -= unfused(spikes * drop);
        store_float(r.membranes + p * r.width, h);
        fired -= fires; /* a lane that is set is -1 */
        if (__builtin_expect(p < r.whole_pixels, 1)) store(r.spikes, r.at + p * s.c, is_half, LANES, spikes);
        else store(r.spikes, r.at + p * s.c, is_half, left, spikes);
    }
    int64_t count = 0;
    for (int lane = 0; lane < LANES; lane++) count += lane < left ? fired[lane] : 0;
    return count;
}

void fire_for_prediction(const geometry *g, const target *to, int64_t step, int64_t begin, int64_t pixels,
                         const float *acc, int64_t width, int64_t column, float *state) {
    const neuron_context *context = to->context;
    const sequence *s = &context->stage->neurons;
    const tensors *given = context->tensors;
    const int is_simple = s->is_half && !s->synapse_leak && !s->adaptation && !s->late && !fires_several(&s->n);
    const int64_t c = g->oc, channels = minimum(width, c - column), more_width = padded(c) * MORE_VARIABLES;
    for (int64_t t = step * to->repeats; t < (step + 1) * to->repeats; t++) {
        int64_t fired = 0;
        /* The last register comes first. Its spare lanes spill into the next pixel, where they are then overwritten. */
        for (int64_t i = (channels - 1) / LANES * LANES; i >= 0; i -= LANES) {
            strip r = {
                .sums = acc + i, .membranes = state + i, .spikes = to->values,
                .more = context->more_state + begin * more_width + (column + i) * MORE_VARIABLES,
                .at = (t * s->pixels + begin) * c + column + i, .channel = column + i,
                .pixels = pixels, .width = width, .more_width = more_width, .whole_pixels = pixels,
            };
            if (i + LANES > channels) r.whole_pixels = column ? 0 : pixels - (LANES + c - 1) / c;
            if (!is_simple) fired += fire_strip(s, given, r, 0, s->n.reset, !t);
            else if (s->n.reset == HARD && t) fired += fire_strip(s, given, r, 1, HARD, 0); /* faster */
            else fired += fire_strip(s, given, r, 1, s->n.reset, !t);
        }
        __atomic_fetch_add(to->fired + t, fired, __ATOMIC_RELAXED);
    }
}
