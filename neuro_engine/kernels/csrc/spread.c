/* BP into few channels. There, a row of weights is so short that finding it takes longer than adding it. So each event is
 * found once for a row of three taps, whose targets are neighbours. The source is read from right to left: each sum then
 * has the order of synapse.c, and the same bits. */
#include "kernels.h"

/* Adds one line of the source to the line of sums `out`, through the row of taps rows [c][3][width]. */
INLINE void spread_line(int64_t units, int is_half, const geometry *g, const void *x, const uint64_t *bits,
                        const float *rows, float *out) {
    const int64_t vectors = 3 * units * UNIT / LANES, wide = words(g->c);
    for (int64_t p = g->w - 1; p >= 0; p--) {
        float *sums = out + p * g->stride * units * UNIT;
        vec sum[6 * UNIT / LANES];
        for (int64_t v = 0; v < vectors; v++) sum[v] = load_float(sums + v * LANES);
        for (int64_t word = 0; word < wide; word++) {
            const float *panel = rows + word * PANEL * vectors * LANES;
            const int64_t first = p * g->c + word * PANEL;
            for (uint64_t set = bits[p * wide + word]; set; set &= set - 1) {
                int64_t j = __builtin_ctzll(set);
                vec value = is_half ? splat_half((const half *)x + first + j) : splat(((const float *)x)[first + j]);
                for (int64_t v = 0; v < vectors; v++) sum[v] += value * load_float(panel + (j * vectors + v) * LANES);
            }
        }
        for (int64_t v = 0; v < vectors; v++) store_float(sums + v * LANES, sum[v]);
    }
}

typedef void line(const geometry *g, const void *x, const uint64_t *bits, const float *rows, float *out);
#define LINE(UNITS, IS_HALF)                                                                                     \
    static void line_##UNITS##_##IS_HALF(const geometry *g, const void *x, const uint64_t *bits,                 \
                                         const float *rows, float *out) {                                        \
        spread_line(UNITS, IS_HALF, g, x, bits, rows, out);                                                      \
    }
LINE(1, 0)
LINE(1, 1)
LINE(2, 0)
LINE(2, 1)
static line *const lines[2][2] = {{line_1_0, line_1_1}, {line_2_0, line_2_1}};

/* Like `gather`, for the values x of a map. A task is a band of lines of one image. */
int spread(const geometry *g, const void *x, int is_half, weights w, const target *to, int threads) {
    enum { BAND = 16 };
    const int64_t width = padded(g->oc), size = is_half ? sizeof(half) : sizeof(float), bands = (g->oh + BAND - 1) / BAND;
    const int64_t length = maximum(g->w * g->stride + 2, g->padding + g->ow) * width; /* a line with its borders */
    float *rows = scratch(g->kh * 3 * g->c * width * sizeof(float));
    uint64_t *bits = find_events(g, x, is_half, threads);
    for (int64_t k = 0; rows && k < g->kh * 3 * g->c; k++) {
        int64_t tap = k / g->c;
        widen(w.rows, w.is_half, k * width, width, rows + ((tap / 3 * g->c + k % g->c) * 3 + tap % 3) * width);
    }
    TEAM {
        float *acc = scratch(BAND * length * sizeof(float));
        failed = !rows || !bits || !acc;
        for (int64_t task; !failed && (task = take(&counter)) < g->n * bands;) {
            int64_t image = task / bands, top = task % bands * BAND, high = minimum(BAND, g->oh - top);
            memset(acc, 0, high * length * sizeof(float));
            for (int64_t ky = 0; ky < g->kh; ky++)
                for (int64_t y = 0; y < high; y++) {
                    int64_t from = top + y + g->padding + g->more_above - ky;
                    if (from < 0 || from % g->stride || from / g->stride >= g->h) continue;
                    int64_t first = (image * g->h + from / g->stride) * g->w;
                    lines[width / UNIT - 1][is_half](g, (const char *)x + first * g->c * size, bits + first * words(g->c),
                                                     rows + ky * 3 * g->c * width, acc + y * length);
                }
            for (int64_t y = 0; y < high; y++)
                finish_block(g, to, 0, (image * g->oh + top + y) * g->ow, g->ow, acc + y * length + g->padding * width,
                             width, 0, NULL);
        }
        free(acc);
    }
    free(bits);
    free(rows);
    return failed;
}
