/* FP and WG of a layer whose input has few channels, like a network's first. There, finding the events takes longer than
 * multiplying everything. The order of additions is that of synapse.c, so the sums have the same bits. */
#include "kernels.h"

enum {
    GROUP = 6,         /* sums that are in registers at once */
    LONG_GROUP = 9,    /* if each is one register: with fewer, an addition would wait for the one before */
    LEAST_PIXELS = 96, /* of a band, if the image has as many */
    VECTORS = UNIT / LANES
};

/* `multiply` for a group of sums, and as many vectors of channels from `column` on as the registers hold. */
INLINE void multiply_tile(int group, int64_t vectors, const float *const *from, const int32_t *terms, int64_t count,
                          const float *row, int64_t width, int add, float *const *to, int64_t column) {
    vec sum[LONG_GROUP][4];
    UNROLLED for (int64_t q = 0; q < group; q++)
        for (int64_t v = 0; v < vectors; v++) sum[q][v] = add ? load_float(to[q] + column + v * LANES) : splat(0.f);
    for (const int32_t *term = terms; term < terms + count; term++, row += width)
        UNROLLED for (int64_t q = 0; q < group; q++) {
            vec factor = splat(from[q][*term]);
            for (int64_t v = 0; v < vectors; v++) sum[q][v] += factor * load_float(row + v * LANES);
        }
    UNROLLED for (int64_t q = 0; q < group; q++)
        for (int64_t v = 0; v < vectors; v++) store_float(to[q] + column + v * LANES, sum[q][v]);
}

INLINE void multiply_groups(int group, const float *x, const int32_t *starts, int64_t sums, const int32_t *terms,
                            int64_t count, const float *rows, int64_t width, int add, float *out) {
    for (int64_t first = 0; first < sums; first += group) {
        const float *from[LONG_GROUP];
        float *to[LONG_GROUP];
        for (int64_t q = 0; q < group; q++) { /* a group that is not full repeats its last sum */
            int64_t sum = minimum(first + q, sums - 1);
            from[q] = x + starts[sum], to[q] = out + sum * width;
        }
        int64_t column = 0;
        for (; LANES == 16 && column + 4 * LANES <= width; column += 4 * LANES)
            multiply_tile(group, 4, from, terms, count, rows + column, width, add, to, column);
        for (; LANES == 16 && column + 3 * LANES <= width; column += 3 * LANES)
            multiply_tile(group, 3, from, terms, count, rows + column, width, add, to, column);
        for (; LANES == 16 && column + 2 * LANES <= width; column += 2 * LANES)
            multiply_tile(group, 2, from, terms, count, rows + column, width, add, to, column);
        for (; column < width; column += UNIT)
            multiply_tile(group, VECTORS, from, terms, count, rows + column, width, add, to, column);
    }
}

/* out [sums][width] = the sum over k < count of x[starts[sum] + terms[k]] times rows[k][width]. With `add`, it begins at
 * what is there. */
UNSCHEDULED
void multiply(const float *x, const int32_t *starts, int64_t sums, const int32_t *terms, int64_t count,
              const float *rows, int64_t width, int add, float *out) {
    if (LANES == 16 && width == UNIT) multiply_groups(LONG_GROUP, x, starts, sums, terms, count, rows, UNIT, add, out);
    else multiply_groups(GROUP, x, starts, sums, terms, count, rows, width, add, out);
}

/* An image is cut into bands of lines. A band reads `from_lines` of the input, which have `from_width` floats with their
 * borders. There, the receptive field of a pixel begins at pixels[pixel], and has the values at taps[row of weights]. */
typedef struct {
    int64_t lines, bands, from_lines, from_width, rows;
    int32_t *pixels, *taps;
} cut;

/* `pixels` is NULL if there is not enough memory. */
static cut cut_open(const geometry *g) {
    int64_t lines = minimum((LEAST_PIXELS + g->ow - 1) / g->ow, g->oh), length = g->kw * g->c;
    cut k = {lines, (g->oh + lines - 1) / lines, (lines - 1) * g->stride + g->kh,
             (g->ow - 1) * g->stride * g->c + length, g->kh * length, NULL, NULL};
    if (k.from_lines * k.from_width <= INT32_MAX) k.pixels = scratch((lines * g->ow + k.rows) * sizeof(int32_t));
    if (!k.pixels) return k;
    k.taps = k.pixels + lines * g->ow;
    for (int64_t p = 0; p < lines * g->ow; p++)
        k.pixels[p] = (int32_t)((p / g->ow * k.from_width + p % g->ow * g->c) * g->stride);
    for (int64_t row = 0; row < k.rows; row++) k.taps[row] = (int32_t)(row / length * k.from_width + row % length);
    return k;
}

/* Writes what the band from line `top` on reads of an image, as floats, with zeros around it. */
static void read_band(const geometry *g, const cut *k, const void *x, int is_half, int64_t image, int64_t top,
                      float *out) {
    int64_t y = top * g->stride - g->padding - g->more_above;
    int64_t count = minimum(g->w * g->c, k->from_width - g->padding * g->c);
    memset(out, 0, k->from_lines * k->from_width * sizeof(float));
    for (int64_t line = 0; line < k->from_lines && count > 0; line++, out += k->from_width)
        if (y + line >= 0 && y + line < g->h)
            widen(x, is_half, (image * g->h + y + line) * g->w * g->c, count, out + g->padding * g->c);
}

/* Like `gather`, for the values x of a map. A task is a band of one image, at all steps. */
int narrow_gather(const geometry *g, const void *x, int is_half, weights w, const target *to, int threads) {
    const cut k = cut_open(g);
    int64_t images = g->n / to->steps, size = k.from_lines * k.from_width, area = k.lines * g->ow;
    float *rows = scratch(k.rows * padded(g->oc) * sizeof(float));
    if (rows) widen(w.rows, w.is_half, 0, k.rows * padded(g->oc), rows);
    TEAM {
        float *acc = scratch((2 * area * BLOCK + to->steps * size) * sizeof(float));
        float *state = acc + area * BLOCK, *from = state + area * BLOCK;
        failed = !k.pixels || !rows || !acc;
        for (int64_t task; !failed && (task = take(&counter)) < images * k.bands;) {
            int64_t image = task / k.bands, top = task % k.bands * k.lines;
            int64_t pixels = minimum(g->oh - top, k.lines) * g->ow;
            for (int64_t t = 0; t < to->steps; t++) read_band(g, &k, x, is_half, t * images + image, top, from + t * size);
            for (int64_t column = 0; column < g->oc; column += BLOCK)
                for (int64_t t = 0, width = block_units(g->oc - column) * UNIT; t < to->steps; t++) {
                    multiply(from + t * size, k.pixels, pixels, k.taps, k.rows, rows + column * k.rows, width, 0, acc);
                    finish_block(g, to, t, (image * g->oh + top) * g->ow, pixels, acc, width, column, state);
                }
        }
        free(acc);
    }
    free(rows);
    free(k.pixels);
    return failed;
}

/* Like `synapse_scatter`, for the values x of a map. */
int narrow_scatter(const geometry *g, const void *x, int x_is_half, const void *grad, int is_half, float *partial,
                   int64_t chunks, int threads) {
    const cut k = cut_open(g);
    int64_t area = g->oh * g->ow, band = k.lines * g->ow, blocks = (g->oc + BLOCK - 1) / BLOCK;
    TEAM {
        float *gradient = scratch((band * BLOCK + k.from_lines * k.from_width) * sizeof(float));
        float *from = gradient + band * BLOCK;
        failed = !k.pixels || !gradient;
        for (int64_t task; !failed && (task = take(&counter)) < chunks * blocks;) {
            int64_t chunk = task / blocks, column = task % blocks * BLOCK, width = block_units(g->oc - column) * UNIT;
            int64_t begin = g->n * area * chunk / chunks, end = g->n * area * (chunk + 1) / chunks;
            float *out = partial + (chunk * padded(g->oc) + column) * k.rows;
            clear_bytes(out, k.rows * width * sizeof(float));
            for (int64_t count; begin < end; begin += count) {
                int64_t pixel = begin % area, skipped = pixel % band;
                count = minimum(minimum(band - skipped, area - pixel), end - begin);
                read_band(g, &k, x, x_is_half, begin / area, pixel / band * k.lines, from);
                read_gradient(g, grad, is_half, width, column, begin, count, gradient);
                multiply(from, k.taps, k.rows, k.pixels + skipped, count, gradient, width, 1, out);
            }
        }
        free(gradient);
    }
    free(k.pixels);
    return failed;
}
