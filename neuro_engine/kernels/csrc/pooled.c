/* Default neurons in half precision, together with the maximum over 2 x 2 windows that follows them. Their spikes stay
 * bits, [steps][pixels][c / UNIT], and the pool's gradient is never spread over the map. The results are those of the
 * separate kernels, bit for bit. */
#include "default_neuron.h"

/* `fire` for the sums acc [pixels][width] of one step. Returns how many fired. */
INLINE int64_t fire_units(neuron n, int first, int64_t pixels, int64_t c, int64_t width, const float *acc,
                          const float *bias, float *state, half *membrane, uint16_t *spikes) {
    int64_t count = 0;
    for (int64_t p = 0; p < pixels; p++, acc += width, state += width, membrane += c, spikes += c / UNIT)
        for (int64_t unit = 0; unit < width / UNIT; unit++) {
            uint32_t fired = 0;
            UNROLLED for (int lane = 0; lane < UNIT; lane += LANES) {
                const int64_t i = unit * UNIT + lane;
                const vec h = charge(&n, load_float(acc + i) + load_float(bias + i), state + i, first, membrane, i, 1, LANES);
                store_float(state + i, unless_reaching(h, n.threshold, h));
                fired |= reaching_bits(h, n.threshold) << lane;
            }
            spikes[unit] = (uint16_t)fired;
            count += __builtin_popcount(fired);
        }
    return count;
}

/* A `finisher` whose target's values are the bits. */
void fire_bits(const geometry *g, const target *to, int64_t step, int64_t begin, int64_t pixels, const float *acc,
               int64_t width, int64_t column, float *state) {
    const int64_t of_step = g->n / to->steps * g->oh * g->ow, c = g->oc;
    const float *bias = to->bias + column;
    for (int64_t t = step * to->repeats; t < (step + 1) * to->repeats; t++) {
        const int64_t at = (t * of_step + begin) * c + column;
        half *membrane = (half *)to->membrane + at;
        uint16_t *spikes = (uint16_t *)to->values + at / UNIT;
        int64_t fired;
        if (!t) fired = fire_units(*to->n, 1, pixels, c, width, acc, bias, state, membrane, spikes);
        else if (width == UNIT) fired = fire_units(*to->n, 0, pixels, c, UNIT, acc, bias, state, membrane, spikes);
        else fired = fire_units(*to->n, 0, pixels, c, width, acc, bias, state, membrane, spikes);
        add_shared(to->fired + t, fired);
    }
}

/* For a unit of channels in a window, whose right pixels are `units` further. Returns the window's spikes. */
INLINE uint32_t choose_winners(uint16_t *upper, uint16_t *lower, int64_t units) {
    const uint32_t a = upper[0], b = upper[units], c = lower[0], d = lower[units];
    upper[0] = (uint16_t)(a | ~(b | c | d));
    upper[units] = (uint16_t)(b & ~a);
    lower[0] = (uint16_t)(c & ~(a | b));
    lower[units] = (uint16_t)(d & ~(a | b | c));
    return a | b | c | d;
}

/* Writes the pool's spikes, and with `packed` also what `pack` would make of them. The bits become those of each window's
 * winner: its first spike, or else its first pixel. */
int pool_bits(const geometry *g, uint16_t *bits, half *out, uint64_t *packed, int32_t *counts, int threads) {
    enum { ROWS = 64 }; /* of windows, in a task */
    const int64_t units = g->c / UNIT, line = g->w * units, rows = g->n * g->oh, windows = g->ow, wide = words(g->c);
    TEAM for (int64_t first; (first = take(&counter) * ROWS) < rows;) {
        uint16_t *upper = bits + 2 * first * line;
        half *spikes = out + first * windows * g->c;
        for (int64_t row = first, p = first * windows; row < minimum(first + ROWS, rows); row++, upper += line)
            for (int64_t x = 0; x < windows; x++, p++, upper += units) {
                uint64_t word = 0;
                int32_t count = 0;
                for (int64_t unit = 0; unit < units; unit++, upper++, spikes += UNIT) {
                    const uint32_t fired = choose_winners(upper, upper + line, units);
                    for (int lane = 0; lane < UNIT; lane += LANES)
                        store_half(spikes + lane, select_lanes(fired >> lane, splat(1.f)));
                    word = (unit & 3 ? word : 0) | (uint64_t)fired << (unit & 3) * UNIT;
                    count += __builtin_popcount(fired);
                    if (packed) packed[p * wide + (unit >> 2)] = word;
                }
                if (packed) counts[p] = count;
            }
    }
    return failed;
}

/* `backward_default` for the pixels begin..end of a layer with c channels. Returns their sums in sums[c]. Those of a few
 * channels stay in registers, because each addition would wait for the store of the one before. */
INLINE void run_block(const layer *l, int constant, int is_narrow, int64_t c, const half *grad, const pooling *pool,
                      const half *membrane, half *grad_current, float *sums, int32_t *nonzeros, int64_t pixels,
                      int64_t begin, int64_t end, float *state) {
    vec few[2 * UNIT / LANES] = {0};
    backward_default(&l->neuron, grad, pool, membrane, grad_current, constant, is_narrow ? (float *)few : sums, nonzeros,
                     l->steps * l->repeats, pixels, c, begin, end, state, state + (end - begin) * c);
    for (int64_t v = 0; is_narrow && v < c / LANES; v++) store_float(sums + v * LANES, few[v]);
}

/* `neuron_backward` for a layer, from the gradient of the pool's output. */
int pooled_backward(const layer *l, const half *grad, const uint16_t *winners, const half *membrane, half *grad_current,
                    float *sums, int32_t *nonzeros, int threads) {
    const geometry *g = &l->forward;
    const int64_t c = g->oc, w = g->ow, pixels = g->n / l->steps * g->oh * w;
    const int64_t block = block_pixels(c);
    TEAM {
        float *state = scratch(2 * block * c * sizeof(float));
        failed = !state;
        for (int64_t task; !failed && (task = take(&counter)) * block < pixels;) {
            const int64_t begin = task * block, end = minimum(begin + block, pixels);
            int64_t windows[NEURONS / UNIT];
            for (int64_t p = begin, y = begin / w, x = begin % w; p < end; p++) {
                windows[p - begin] = y / 2 * (w / 2) + x / 2;
                if (++x == w) x = 0, y++;
            }
            const pooling pool = {winners, windows};
            float *sum = memset(sums + 2 * task * c, 0, 2 * c * sizeof(float));
#define RUN(CONSTANT, IS_NARROW, C) \
    run_block(l, CONSTANT, IS_NARROW, C, grad, &pool, membrane, grad_current, sum, nonzeros, pixels, begin, end, state)
            if (l->repeats > 1) RUN(1, 0, c);
            else if (c == UNIT) RUN(0, 1, UNIT);
            else if (c == 2 * UNIT) RUN(0, 1, 2 * UNIT);
            else RUN(0, 0, c);
        }
        free(state);
    }
    return failed;
}
