/* Synapses that only a prediction has. They add in the order of synapse.c. */
#include "chain.h"

/* acc [ow][width] = line y of an image, for the block of channels at `column`. */
INLINE void sum_line(int64_t units, int is_half, const geometry *given, int64_t dilation, const void *x, const float *rows,
                     int64_t image, int64_t y, int64_t column, float *acc) {
    const geometry g = *given;
    const int64_t vectors = units * UNIT / LANES, top = y * g.stride - g.padding - g.more_above;
    for (int64_t ox = 0; ox < g.ow; ox++) {
        vec sum[BLOCK / LANES];
        for (int64_t v = 0; v < vectors; v++) sum[v] = splat(0.f);
        for (int64_t ky = 0, sy = top; ky < g.kh; ky++, sy += dilation) {
            if (sy < 0 || sy >= g.h) continue;
            for (int64_t kx = 0, sx = ox * g.stride - g.padding; kx < g.kw; kx++, sx += dilation) {
                if (sx < 0 || sx >= g.w) continue;
                const float *row = rows + (ky * g.kw + kx) * padded(g.c) + column;
                int64_t at = ((image * g.h + sy) * g.w + sx) * g.c + column;
                for (int64_t v = 0; v < vectors; v++)
                    sum[v] += load(x, at + v * LANES, is_half, LANES) * load_float(row + v * LANES);
            }
        }
        for (int64_t v = 0; v < vectors; v++) store_float(acc + (ox * vectors + v) * LANES, sum[v]);
    }
}

/* Like `gather`, for a depthwise convolution with rows [taps][padded channels]. An event would have only one operation for
 * each tap, so everything is multiplied. A task is a line of one image, at all steps. */
int depthwise_gather(const geometry *g, int64_t dilation, const void *x, int is_half, const float *rows, const target *to,
                     int threads) {
    const int64_t images = g->n / to->steps;
    TEAM {
        float *acc = scratch(2 * g->ow * BLOCK * sizeof(float));
        failed = !acc;
        for (int64_t task; !failed && (task = take(&counter)) < images * g->oh;)
            for (int64_t column = 0; column < g->c; column += BLOCK)
                for (int64_t t = 0, units = block_units(g->c - column); t < to->steps; t++) {
                    int64_t image = t * images + task / g->oh, y = task % g->oh;
                    if (units == 1) sum_line(1, is_half, g, dilation, x, rows, image, y, column, acc);
                    else if (units == 2) sum_line(2, is_half, g, dilation, x, rows, image, y, column, acc);
                    else if (units == 3) sum_line(3, is_half, g, dilation, x, rows, image, y, column, acc);
                    else sum_line(4, is_half, g, dilation, x, rows, image, y, column, acc);
                    finish_block(g, to, t, task * g->ow, g->ow, acc, units * UNIT, column, acc + g->ow * BLOCK);
                }
        free(acc);
    }
    return failed;
}

/* acc [n][width] += the rows that the events select, of the block of weights that begins at element `block`. A panel stays
 * in the cache for all n inputs. */
INLINE void sum_rows(int64_t units, int is_half, const geometry *g, const uint64_t *bits, const void *values,
                     const void *rows, int64_t block, float *acc) {
    const int64_t n = g->n, c = g->c, panels = words(c), width = units * UNIT, vectors = width / LANES;
    const int64_t size = is_half ? sizeof(half) : sizeof(float);
    for (int64_t k = 0; k < panels; k++, block += PANEL * width) {
        uint64_t next = 0;
        for (int64_t i = 0; i < n && k + 1 < panels; i++) next |= bits[i * panels + k + 1];
        for (; next; next &= next - 1)
            for (int64_t byte = 0; byte < width * size; byte += 64)
                __builtin_prefetch((const char *)rows + (block + (PANEL + lowest(next)) * width) * size + byte);
        for (int64_t i = 0; i < n; i++) {
            vec sum[BLOCK / LANES];
            for (int64_t v = 0; v < vectors; v++) sum[v] = load_float(acc + i * width + v * LANES);
            for (uint64_t set = bits[i * panels + k]; set; set &= set - 1) {
                int64_t row = lowest(set), at = i * c + k * PANEL + row;
                vec x = is_half ? splat_half((const half *)values + at) : splat(((const float *)values)[at]);
                for (int64_t v = 0; v < vectors; v++) sum[v] += x * load(rows, block + row * width + v * LANES, is_half, LANES);
            }
            for (int64_t v = 0; v < vectors; v++) store_float(acc + i * width + v * LANES, sum[v]);
        }
    }
}

INLINE void sum_units(int64_t units, int is_half, const geometry *g, const uint64_t *bits, const void *values,
                      const void *rows, int64_t block, float *acc) {
    if (units == 1) sum_rows(1, is_half, g, bits, values, rows, block, acc);
    else if (units == 2) sum_rows(2, is_half, g, bits, values, rows, block, acc);
    else if (units == 3) sum_rows(3, is_half, g, bits, values, rows, block, acc);
    else sum_rows(4, is_half, g, bits, values, rows, block, acc);
}

/* `sum_rows` for a whole block of halves and two inputs with few zeros. Both use a weight that is converted once. */
SEPARATE void sum_all_rows(int64_t c, const half *values, const half *rows, float *acc) {
    enum { PART = BLOCK / 2, VECTORS = PART / LANES };
    for (int64_t first = 0; first < c; first += PANEL) {
        float x[2][PANEL];
        int64_t count = minimum(PANEL, c - first);
        for (int i = 0; i < 2; i++) widen(values, 1, i * c + first, count, x[i]);
        for (int64_t column = 0; column < BLOCK; column += PART) {
            vec sum[2][VECTORS];
            for (int i = 0; i < 2; i++)
                for (int v = 0; v < VECTORS; v++) sum[i][v] = load_float(acc + i * BLOCK + column + v * LANES);
            for (int64_t row = 0; row < count; row++)
                for (int v = 0; v < VECTORS; v++) {
                    vec weight = load_half(rows + (first + row) * BLOCK + column + v * LANES);
                    for (int i = 0; i < 2; i++) sum[i][v] += x[i][row] * weight;
                }
            for (int i = 0; i < 2; i++)
                for (int v = 0; v < VECTORS; v++) store_float(acc + i * BLOCK + column + v * LANES, sum[i][v]);
        }
    }
}

/* Like `gather`, for a linear layer with so few events that a copy of a panel as floats would not pay. */
int linear_gather(const geometry *g, const uint64_t *bits, const void *values, int is_dense, weights w, const target *to) {
    const int64_t batch = g->n / to->steps;
    float *acc = scratch((g->n + batch) * BLOCK * sizeof(float));
    if (!acc) return 1;
    for (int64_t column = 0; column < g->oc; column += BLOCK) {
        int64_t units = block_units(g->oc - column), width = units * UNIT;
        memset(acc, 0, g->n * width * sizeof(float));
        if (is_dense && w.is_half && width == BLOCK && g->n % 2 == 0)
            for (int64_t i = 0; i < g->n; i += 2)
                sum_all_rows(g->c, (const half *)values + i * g->c, (const half *)w.rows + column * g->c, acc + i * BLOCK);
        else if (w.is_half) sum_units(units, 1, g, bits, values, w.rows, column * g->c, acc);
        else sum_units(units, 0, g, bits, values, w.rows, column * g->c, acc);
        for (int64_t t = 0; t < to->steps; t++)
            finish_block(g, to, t, 0, batch, acc + t * batch * width, width, column, acc + g->n * BLOCK);
    }
    free(acc);
    return 0;
}
