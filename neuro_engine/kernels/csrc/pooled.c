/* Neurons with one spike in half precision, together with the maximum over 2 x 2 or 1 x 2 windows that follows them.
 * Their spikes stay bits, [steps][pixels][c / UNIT]. The results are those of the separate kernels, bit for bit. */
#include "layer.h"

/* `fire` for one step. x [pixels][width] are a synapse's sums, or with a `scale` the stored current before a batch norm.
 * Returns how many fired. */
INLINE int64_t fire_units(neuron n, int first, int64_t pixels, int64_t c, int64_t width, const void *x, int is_stored,
                          const float *scale, const float *bias, float *state, half *membrane, uint16_t *spikes) {
    int64_t count = 0;
    const float drop = n.reset == SOFT ? n.drop : 0.f;
    for (int64_t p = 0; p < pixels; p++, state += width, membrane += c, spikes += c / UNIT)
        for (int64_t unit = 0; unit < width / UNIT; unit++) {
            uint32_t fired = 0;
            UNROLLED for (int lane = 0; lane < UNIT; lane += LANES) {
                const int64_t i = unit * UNIT + lane;
                vec now = load(x, p * width + i, is_stored, LANES);
                if (is_stored) now = unfused(now * load_float(scale + i));
                const vec h = charge(&n, now + load_float(bias + i), state + i, first, membrane, i, 1, LANES);
                store_float(state + i, n.reset == HARD ? unless_reaching(h, n.threshold, h) : blend(h >= n.threshold, h - drop, h));
                fired |= reaching_bits(h, n.threshold) << lane;
            }
            spikes[unit] = (uint16_t)fired;
            count += __builtin_popcount(fired);
        }
    return count;
}

/* `fire_units`, which is faster where the compiler knows the step, the width and the reset. */
INLINE int64_t fire_known(neuron n, int64_t t, int64_t pixels, int64_t c, int64_t width, const void *x, int is_stored,
                          const float *scale, const float *bias, float *state, half *membrane, uint16_t *spikes) {
#define FIRE(FIRST, WIDTH) fire_units(n, FIRST, pixels, c, WIDTH, x, is_stored, scale, bias, state, membrane, spikes)
    if (!t) return FIRE(1, width);
    if (n.reset != HARD) return width == UNIT ? FIRE(0, UNIT) : FIRE(0, width);
    n.reset = HARD;
    return width == UNIT ? FIRE(0, UNIT) : FIRE(0, width);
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
        add_shared(to->fired + t, fire_known(*to->n, t, pixels, c, width, acc, 0, NULL, bias, state, membrane, spikes));
    }
}

/* The same from a stored current. `factors` are its batch norm's scale and shift [2][c], and those of the next step are
 * `of_step` further. */
int fire_normalised_bits(const layer *l, const half *current, const float *factors, int64_t of_step, half *membrane,
                         uint16_t *spikes, int64_t *fired, int threads) {
    const geometry *g = &l->forward;
    const int64_t c = g->oc, pixels = g->n / l->steps * g->oh * g->ow, most = 4 * block_pixels(c);
    TEAM {
        float *state = scratch(most * c * sizeof(float));
        failed = !state;
        for (int64_t begin; !failed && (begin = take(&counter) * most) < pixels;)
            for (int64_t t = 0; t < l->steps * l->repeats; t++) {
                const int64_t at = (t * pixels + begin) * c, count = minimum(most, pixels - begin);
                const float *scale = factors + t * of_step;
                add_shared(fired + t, fire_known(l->neuron, t, count, c, c, current + (l->repeats > 1 ? begin * c : at), 1,
                                                 scale, scale + c, state, membrane + at, spikes + at / UNIT));
            }
        free(state);
    }
    return failed;
}

/* For a unit of channels in a window, whose right pixels are `units` further. Returns the window's spikes. */
INLINE uint32_t choose_winners(uint16_t *upper, uint16_t *lower, int is_square, int64_t units) {
    const uint32_t a = upper[0], b = upper[units], c = is_square ? lower[0] : 0, d = is_square ? lower[units] : 0;
    upper[0] = (uint16_t)(a | ~(b | c | d));
    upper[units] = (uint16_t)(b & ~a);
    if (is_square) lower[0] = (uint16_t)(c & ~(a | b)), lower[units] = (uint16_t)(d & ~(a | b | c));
    return a | b | c | d;
}

/* Writes the pool's spikes, and with `packed` also what `pack` would make of them. The bits become those of each window's
 * winner: its first spike, or else its first pixel. */
int pool_bits(const geometry *g, uint16_t *bits, half *out, uint64_t *packed, int32_t *counts, int threads) {
    enum { ROWS = 64 }; /* of windows, in a task */
    const int64_t units = g->c / UNIT, line = g->w * units, rows = g->n * g->oh, windows = g->ow, wide = words(g->c);
    const int64_t below = (g->kh - 1) * line;
    TEAM for (int64_t first; (first = take(&counter) * ROWS) < rows;) {
        uint16_t *upper = bits + g->kh * first * line;
        half *spikes = out + first * windows * g->c;
        for (int64_t row = first, p = first * windows; row < minimum(first + ROWS, rows); row++, upper += below)
            for (int64_t x = 0; x < windows; x++, p++, upper += units) {
                uint64_t word = 0;
                int32_t count = 0;
                for (int64_t unit = 0; unit < units; unit++, upper++, spikes += UNIT) {
                    const uint32_t fired = choose_winners(upper, upper + below, below > 0, units);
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
