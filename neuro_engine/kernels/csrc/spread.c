/* BP into few channels. There, a row of weights is so short that finding it takes longer than adding it. So each event is
 * found once for a row of three taps, whose targets are neighbours, or for three such rows. The source is read from its
 * last pixel to its first: each sum then has the order of synapse.c, and the same bits. */
#include "kernels.h"

/* Adds one line of the source to `high` lines of sums `out`, through their rows of taps, rows [c][high][3][width]. */
INLINE void spread_line(int units, int high, int is_half, const geometry *g, const void *x, const uint64_t *bits,
                        const float *rows, float *const *out) {
    const int vectors = 3 * units * UNIT / LANES;
    const int64_t wide = words(g->c), c = g->c, step = g->stride * units * UNIT;
    for (int64_t p = g->w - 1; p >= 0; p--) {
        if (wide == 1 && !bits[p]) continue;
        vec sum[3][6 * UNIT / LANES];
        UNROLLED for (int ky = 0; ky < high; ky++)
            for (int v = 0; v < vectors; v++) sum[ky][v] = load_float(out[ky] + p * step + v * LANES);
        for (int64_t word = 0; word < wide; word++) {
            const float *panel = rows + word * PANEL * high * vectors * LANES;
            const int64_t first = p * c + word * PANEL;
            for (uint64_t set = bits[p * wide + word]; set; set &= set - 1) {
                int64_t j = __builtin_ctzll(set);
                vec value = is_half ? splat_half((const half *)x + first + j) : splat(((const float *)x)[first + j]);
                const float *row = as_base(panel + j * high * vectors * LANES);
                UNROLLED for (int ky = 0; ky < high; ky++)
                    for (int v = 0; v < vectors; v++) sum[ky][v] += value * load_float(row + (ky * vectors + v) * LANES);
            }
        }
        UNROLLED for (int ky = 0; ky < high; ky++)
            for (int v = 0; v < vectors; v++) store_float(out[ky] + p * step + v * LANES, sum[ky][v]);
    }
}

typedef void line(const geometry *g, const void *x, const uint64_t *bits, const float *rows, float *const *out);
#define LINE(NAME, UNITS, HIGH, IS_HALF)                                                                         \
    static void NAME(const geometry *g, const void *x, const uint64_t *bits, const float *rows,                  \
                     float *const *out) {                                                                        \
        spread_line(UNITS, HIGH, IS_HALF, g, x, bits, rows, out);                                                \
    }
LINE(line_1_floats, 1, 1, 0)
LINE(line_1_halves, 1, 1, 1)
LINE(line_2_floats, 2, 1, 0)
LINE(line_2_halves, 2, 1, 1)
LINE(square_1_halves, 1, 3, 1)
static line *const lines[2][2] = {{line_1_floats, line_1_halves}, {line_2_floats, line_2_halves}};

/* True if the sums of all nine taps fit the registers, and their weights a first-level cache. */
INLINE int takes_squares(const geometry *g, int is_half) {
    return LANES == 16 && is_half && g->kh == 3 && g->oc <= UNIT && g->c <= 3 * UNIT;
}

/* Like `gather`, for the values of a map. A task is a band of lines of one image. */
int spread(const events *e, weights w, const target *to, int threads) {
    enum { BAND = 16 };
    const geometry *g = e->g;
    const int is_half = e->kind == HALVES;
    const int64_t width = padded(g->oc), size = is_half ? sizeof(half) : sizeof(float), bands = (g->oh + BAND - 1) / BAND;
    const int64_t length = maximum(g->w * g->stride + 2, g->padding + g->ow) * width; /* a line with its borders */
    const int64_t together = takes_squares(g, is_half) ? 3 : 1; /* rows of taps */
    line *const add_line = together > 1 ? square_1_halves : lines[width / UNIT - 1][is_half];
    float *rows = scratch(g->kh * 3 * g->c * width * sizeof(float));
    for (int64_t k = 0; rows && k < g->kh * 3 * g->c; k++) {
        const int64_t tap = k / g->c, taps = 3 * together;
        widen(w.rows, w.is_half, k * width, width, rows + ((tap / taps * g->c + k % g->c) * taps + tap % taps) * width);
    }
    TEAM {
        float *acc = scratch((BAND + 1) * length * sizeof(float));
        failed = !rows || !acc;
        for (int64_t task; !failed && (task = take(&counter)) < g->n * bands;) {
            int64_t image = task / bands, top = task % bands * BAND, high = minimum(BAND, g->oh - top);
            memset(acc, 0, (high + 1) * length * sizeof(float)); /* the last line takes what falls outside the band */
            for (int64_t ky = 0; ky < g->kh; ky += together)
                for (int64_t from = g->h - 1; from >= 0; from--) {
                    const int64_t y = from * g->stride + ky - g->padding - g->more_above - top;
                    if (y + together <= 0 || y >= high) continue;
                    float *out[3];
                    for (int64_t k = 0; k < together; k++) out[k] = acc + (y + k < 0 ? high : minimum(y + k, high)) * length;
                    const int64_t first = (image * g->h + from) * g->w;
                    add_line(g, (const char *)e->values + first * g->c * size, e->bits + first * words(g->c),
                             rows + ky * 3 * g->c * width, out);
                }
            for (int64_t y = 0; y < high; y++)
                finish_block(g, to, 0, (image * g->oh + top + y) * g->ow, g->ow, acc + y * length + g->padding * width,
                             width, 0, NULL);
        }
        free(acc);
    }
    free(rows);
    return failed;
}
