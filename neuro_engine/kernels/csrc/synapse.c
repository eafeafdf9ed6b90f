/* Event-driven synapses: FP and BP gather rows of weights at the events, WG scatters gradients to them. A panel of rows
 * fits a first-level cache, and a sum stays in registers. */
#include "winograd.h"

enum { SHORTEST_RUN = 8, LONGEST_RUN = 256 }; /* pixels of a task of FP and BP, the latter over all steps */

/* Adds to `count` sums, out [count][width], the rows that their bits select. A sum waits for its last addition, so two
 * go side by side. One with fewer rows than its neighbour goes on with a row of zeros, which follows the panel of 64: a
 * loop whose end is hard to predict would take longer. */
INLINE void add_spikes(int64_t units, int64_t count, const uint64_t *selected, uint64_t live, const float *rows,
                       float *out) {
    const int64_t width = units * UNIT, vectors = width / LANES;
    uint64_t bits[2], any = 0;
    vec sum[2 * BLOCK / LANES];
    for (int64_t q = 0; q < count; q++) any |= bits[q] = selected[q] & live;
    if (!any) return;
    for (int64_t v = 0; v < count * vectors; v++) sum[v] = load_float(out + v * LANES);
    do {
        any = 0;
        for (int64_t q = 0; q < count; q++) {
            const float *row = rows + lowest(bits[q]) * width;
            any |= bits[q] &= bits[q] - 1;
            for (int64_t v = 0; v < vectors; v++) sum[q * vectors + v] += load_float(row + v * LANES);
        }
    } while (any);
    for (int64_t v = 0; v < count * vectors; v++) store_float(out + v * LANES, sum[v]);
}

/* Sums that go side by side in `add_sorted`: as many as the registers hold, and at most four. */
enum { MOST_SUMS = 4, SUM_REGISTERS = LANES == 16 ? 16 : LANES == 8 ? 12 : 24, LEAST_SORTED = 32 };

/* order[] = the sums 0..count, by their number of events. Returns how many have none. */
INLINE int64_t sort_sums(const uint64_t *selected, uint64_t live, int64_t count, uint8_t *order) {
    uint8_t events[LONGEST_RUN];
    uint16_t places[PANEL + 1] = {0};
    uint64_t all = 0;
    for (int64_t p = 0; p < count; p++) all |= events[p] = (uint8_t)__builtin_popcountll(selected[p] & live), places[events[p]]++;
    const int64_t empty = places[0], most = minimum((int64_t)all, PANEL);
    for (int64_t k = 0, before = 0; k <= most; k++) {
        const int64_t equal = places[k];
        places[k] = (uint16_t)before;
        before += equal;
    }
    for (int64_t p = 0; p < count; p++) order[places[events[p]]++] = (uint8_t)p;
    return empty;
}

/* `add_spikes` for at most LONGEST_RUN sums, in the order of their numbers of events. So neighbours add hardly any rows of
 * zeros, and most loops are as long as the one before, which the processor predicts. Each sum keeps its own order. */
INLINE void add_sorted(int64_t units, int64_t count, const uint64_t *selected, uint64_t live, const float *rows,
                       float *out) {
    const int width = (int)units * UNIT, vectors = width / LANES;
    const int together = (int)minimum(MOST_SUMS, SUM_REGISTERS / vectors);
    uint8_t order[LONGEST_RUN];
    int64_t p = sort_sums(selected, live, count, order);
    for (; (count - p) % together; p++) add_spikes(units, 1, selected + order[p], live, rows, out + order[p] * width);
    for (; p < count; p += together) {
        uint64_t bits[MOST_SUMS];
        vec sum[MOST_SUMS][BLOCK / LANES];
        UNROLLED for (int q = 0; q < together; q++) {
            bits[q] = selected[order[p + q]] & live;
            for (int v = 0; v < vectors; v++) sum[q][v] = load_float(out + order[p + q] * width + v * LANES);
        }
        int left = __builtin_popcountll(bits[together - 1]);
        do {
            UNROLLED for (int q = 0; q < together; q++) {
                const float *row = as_base(rows + lowest(bits[q]) * width);
                bits[q] &= bits[q] - 1;
                for (int v = 0; v < vectors; v++) sum[q][v] += load_float(row + v * LANES);
            }
        } while (--left);
        UNROLLED for (int q = 0; q < together; q++)
            for (int v = 0; v < vectors; v++) store_float(out + order[p + q] * width + v * LANES, sum[q][v]);
    }
}

/* The values of a panel's events. For FP and BP, those of pixel p begin at first + met[p] c. For WG, they are
 * floats [pixels][PANEL]. */
typedef struct {
    const void *x;
    int64_t first, c;
    const int32_t *met;
} values;

/* Adds to `out` the rows that `bits` select, row j times the value at x[j stride]. */
INLINE void add_values(int64_t units, int kind, uint64_t bits, const float *rows, const void *x, int64_t stride, float *out) {
    const int64_t width = units * UNIT, vectors = width / LANES;
    vec sum[BLOCK / LANES];
    for (int64_t v = 0; v < vectors; v++) sum[v] = load_float(out + v * LANES);
    do {
        int64_t j = lowest(bits);
        vec value = kind == HALVES ? splat_half((const half *)x + j * stride) : splat(((const float *)x)[j * stride]);
        const float *row = as_base(rows + j * width);
        for (int64_t v = 0; v < vectors; v++) sum[v] += value * load_float(row + v * LANES);
    } while (bits &= bits - 1);
    for (int64_t v = 0; v < vectors; v++) store_float(out + v * LANES, sum[v]);
}

/* `add_values` for sum p of a panel. */
INLINE void add_pixel(int64_t units, int kind, int is_scatter, uint64_t bits, const float *rows, values of, int64_t p,
                      float *out) {
    const int64_t first = is_scatter ? p : of.first + of.met[p] * of.c;
    const char *x = (const char *)of.x + first * (kind == HALVES ? sizeof(half) : sizeof(float));
    add_values(units, kind, bits, rows, x, is_scatter ? PANEL : 1, out + p * units * UNIT);
}

/* A tile that fills the registers: its sums, and the vectors of each. A sum with so many events of 64 joins one. With 16
 * lanes, a sum alone has too few vectors to hide the latency of an addition, so a tile pays sooner. */
enum { TILE_SUMS = 6, TILE_VECTORS = LANES == 8 ? 2 : 4, TILE_EVENTS = LANES == 16 ? 26 : 40 };

/* `add_values` for a tile's sums, which share each load of a row. `bits` are the rows that any of
 * them selects. The others multiply such a row by 0, so each sum is the same as alone. */
INLINE void add_tile(int width, uint64_t bits, const float *rows, const float *const *x, int64_t stride,
                     const int64_t *sums, float *out) {
    const int vectors = (int)minimum(TILE_VECTORS, width / LANES);
    for (int column = 0; column < width; column += vectors * LANES) {
        vec sum[TILE_SUMS][TILE_VECTORS];
        UNROLLED for (int q = 0; q < TILE_SUMS; q++)
            for (int v = 0; v < vectors; v++) sum[q][v] = load_float(out + sums[q] * width + column + v * LANES);
        uint64_t left = bits;
        do {
            const int64_t j = lowest(left);
            UNROLLED for (int q = 0; q < TILE_SUMS; q++)
                for (int v = 0; v < vectors; v++)
                    sum[q][v] += splat(x[q][j * stride]) * load_float(rows + j * width + column + v * LANES);
        } while (left &= left - 1);
        UNROLLED for (int q = 0; q < TILE_SUMS; q++)
            for (int v = 0; v < vectors; v++) store_float(out + sums[q] * width + column + v * LANES, sum[q][v]);
    }
}

/* The sums stay in registers only if the width is a constant. */
INLINE void add_any_tile(int64_t units, uint64_t bits, const float *rows, const float *const *x, int64_t stride,
                         const int64_t *sums, float *out) {
    if (units == 4) add_tile(4 * UNIT, bits, rows, x, stride, sums, out);
    else if (units == 3) add_tile(3 * UNIT, bits, rows, x, stride, sums, out);
    else if (units == 2) add_tile(2 * UNIT, bits, rows, x, stride, sums, out);
    else add_tile(UNIT, bits, rows, x, stride, sums, out);
}

UNSCHEDULED
SEPARATE void gather_tile(int64_t units, int is_half, uint64_t bits, const float *rows, values of, const int64_t *pixels,
                          float *out) {
    _Alignas(64) float wide[TILE_SUMS][PANEL];
    const float *x[TILE_SUMS];
    for (int q = 0; q < TILE_SUMS; q++) {
        widen(of.x, is_half, of.first + of.met[pixels[q]] * of.c, PANEL - __builtin_clzll(bits), wide[q]);
        x[q] = wide[q];
    }
    add_any_tile(units, bits, rows, x, 1, pixels, out);
}

UNSCHEDULED
SEPARATE void scatter_tile(int64_t units, uint64_t bits, const float *gradients, values of, const int64_t *channels,
                           float *out) {
    const float *x[TILE_SUMS];
    for (int q = 0; q < TILE_SUMS; q++) x[q] = (const float *)of.x + channels[q];
    add_any_tile(units, bits, gradients, x, PANEL, channels, out);
}

/* FP and BP: adds a panel of weights to the sums of `count` pixels, out [count][width]. `bits` are the rows that each
 * pixel selects, and `live` those that any does.
 * WG: adds the gradients of 64 pixels to the sums of a panel of `count` rows, out [count][width]. `bits` are the pixels
 * that select each row; only the pixels `live` have a gradient. */
typedef void kernel(const uint64_t *bits, uint64_t live, int64_t count, const float *rows, values of, float *out);

INLINE void add_panel(int64_t units, int kind, int is_scatter, const uint64_t *bits, uint64_t live, int64_t count,
                      const float *rows, values of, float *out) {
    const int64_t together = units < 4 ? 2 : 1, width = units * UNIT;
    int64_t p = 0;
    if (kind == BITS) {
        for (int64_t run; (run = minimum(count - p, LONGEST_RUN)) >= LEAST_SORTED; p += run)
            add_sorted(units, run, bits + p, live, rows, out + p * width);
        for (; p + together <= count; p += together) add_spikes(units, together, bits + p, live, rows, out + p * width);
        for (; p < count; p++) add_spikes(units, 1, bits + p, live, rows, out + p * width);
        return;
    }
    /* A tile's time grows with the live rows, but loading its sums takes as long with few */
    const int least_events = TILE_EVENTS * (int)maximum(__builtin_popcountll(live), PANEL / 2) / PANEL;
    int64_t tile[TILE_SUMS], waiting = 0;
    uint64_t tile_bits = 0;
    for (; p < count; p++) {
        if (!(bits[p] & live)) continue;
        if (__builtin_popcountll(bits[p] & live) < least_events) {
            add_pixel(units, kind, is_scatter, bits[p] & live, rows, of, p, out);
            continue;
        }
        tile_bits |= bits[p] & live; /* dense values, such as the gradient after a batch norm */
        tile[waiting++] = p;
        if (waiting < TILE_SUMS) continue;
        if (is_scatter) scatter_tile(units, tile_bits, rows, of, tile, out);
        else gather_tile(units, kind == HALVES, tile_bits, rows, of, tile, out);
        tile_bits = waiting = 0;
    }
    for (int64_t q = 0; q < waiting; q++) add_pixel(units, kind, is_scatter, bits[tile[q]] & live, rows, of, tile[q], out);
}

#define KERNEL(NAME, UNITS, KIND, IS_SCATTER)                                                                    \
    static void NAME##_##UNITS##_##KIND(const uint64_t *bits, uint64_t live, int64_t count, const float *rows,   \
                                        values of, float *out) {                                                 \
        add_panel(UNITS, KIND, IS_SCATTER, bits, live, count, rows, of, out);                                    \
    }
#define EACH_KIND(UNITS)                                                                                         \
    KERNEL(gather, UNITS, BITS, 0) KERNEL(gather, UNITS, FLOATS, 0) KERNEL(gather, UNITS, HALVES, 0)             \
    KERNEL(scatter, UNITS, BITS, 1) KERNEL(scatter, UNITS, FLOATS, 1)
EACH_KIND(1)
EACH_KIND(2)
EACH_KIND(3)
EACH_KIND(4)
#define TABLE(NAME, KIND) {NAME##_1_##KIND, NAME##_2_##KIND, NAME##_3_##KIND, NAME##_4_##KIND}
static kernel *const gathers[3][4] = {TABLE(gather, BITS), TABLE(gather, FLOATS), TABLE(gather, HALVES)};
static kernel *const scatters[2][4] = {TABLE(scatter, BITS), TABLE(scatter, FLOATS)};

/* Copies the rows `used` of the panel that begins at element `at`, as floats. */
INLINE void read_panel(int64_t width, weights w, int64_t at, uint64_t used, float *rows) {
    for (; used; used &= used - 1) widen(w.rows, w.is_half, at + lowest(used) * width, width, rows + lowest(used) * width);
}

/* The rows of panel k that any pixel selects. It begins to fetch them: with few pixels, waiting for the memory would take
 * longer than the sums. */
INLINE uint64_t find_rows(const fields *f, int64_t k, int64_t pixels, const char *rows, int64_t row_bytes) {
    uint64_t used = 0;
    for (int64_t p = 0; p < pixels; p++) used |= f->bits[k * f->capacity + p];
    for (uint64_t left = used; left; left &= left - 1)
        for (int64_t byte = 0; byte < row_bytes; byte += 64)
            __builtin_prefetch(rows + lowest(left) * row_bytes + byte, 0, 2);
    return used;
}

/* acc [pixels][width] = sum of the rows of weights that the fields select, for the block of channels at `column`. `rows`
 * is memory for a panel and a row of zeros. */
static void sum_block(const events *e, const fields *f, int64_t pixels, weights w, int64_t column, int64_t units,
                      float *rows, float *acc) {
    int64_t width = units * UNIT, c = e->g->c, block = column * e->g->kh * e->g->kw * c;
    memset(acc, 0, pixels * width * sizeof(float));
    memset(rows + PANEL * width, 0, width * sizeof(float));
    const int64_t size = w.is_half ? sizeof(half) : sizeof(float);
    const char *first = (const char *)w.rows + block * size;
    uint64_t used = f->panels ? find_rows(f, 0, pixels, first, width * size) : 0;
    for (int64_t k = 0; k < f->panels; k++) {
        panel at = panel_at(e, k);
        if (width == BLOCK) read_panel(BLOCK, w, block + at.row * width, used, rows); /* faster for the common case */
        else read_panel(width, w, block + at.row * width, used, rows);
        values of = {e->values, at.channel, c, f->met + at.tap * f->capacity};
        const uint64_t live = used;
        if (k + 1 < f->panels) used = find_rows(f, k + 1, pixels, first + (at.row + at.rows) * width * size, width * size);
        gathers[e->kind][units - 1](f->bits + k * f->capacity, live, pixels, rows, of, acc);
    }
}

INLINE int64_t fire_sums(const neuron *n, int64_t pixels, int64_t channels, const float *acc, int64_t width,
                         const float *bias, int64_t column, int whole, float *state, int first, void *spikes,
                         void *membrane, int is_half, int64_t begin) {
    int64_t count = 0, left = whole ? width : channels - column;
    vec summands[BLOCK / LANES];
    for (int64_t v = 0; v < left; v += LANES) /* x + -0 is x, for -0 too */
        summands[v / LANES] = bias ? load(bias, column + v, 0, left - v) : splat(-0.f);
    for (int64_t p = 0, at = begin * channels + column; p < pixels; p++, at += channels, acc += width, state += width)
        for (int64_t v = 0, k = 0; v < left; v += LANES, k++)
            count += fire(n, load_float(acc + v) + summands[k], state + v, first, spikes, membrane, at + v, is_half,
                          whole ? LANES : left - v);
    return count;
}

/* Fires a block of neurons from the sums acc [pixels][width] of its channels, which begin at `column`. `begin` is the
 * first pixel in the maps. Returns how many fired. */
SEPARATE int64_t fire_block(const neuron *n, int64_t pixels, int64_t channels, const float *acc, int64_t width,
                            const float *bias, int64_t column, float *state, int first, void *spikes, void *membrane,
                            int is_half, int64_t begin) {
    int whole = channels - column >= width;
    neuron k = *n;
    if (whole && is_half && fires_several(&k)) /* faster for the common cases */
        return fire_sums(&k, pixels, channels, acc, width, bias, column, 1, state, first, spikes, membrane, 1, begin);
    if (!whole || !is_half || k.reset != HARD)
        return fire_sums(n, pixels, channels, acc, width, bias, column, whole, state, first, spikes, membrane, is_half,
                         begin);
    k.reset = HARD;
    if (first)
        return fire_sums(&k, pixels, channels, acc, width, bias, column, 1, state, 1, spikes, membrane, 1, begin);
    return fire_sums(&k, pixels, channels, acc, width, bias, column, 1, state, 0, spikes, membrane, 1, begin);
}

static void write_block(const geometry *g, int64_t pixels, const float *acc, int64_t width, const float *bias,
                        int64_t column, void *values, int is_half, int64_t begin) {
    int64_t left = minimum(g->oc - column, width);
    for (int64_t p = 0; p < pixels; p++)
        for (int64_t v = 0; v < left; v += LANES) {
            vec sum = load_float(acc + p * width + v);
            if (bias) sum += load(bias, column + v, 0, left - v);
            store(values, (begin + p) * g->oc + column + v, is_half, left - v, sum);
        }
}

/* Hands the sums acc [pixels][width] of one step to their target. They are those of the pixels from `begin` on, and of
 * the channels from `column` on. `state` is as large, and keeps the membranes from step to step. */
void finish_block(const geometry *g, const target *to, int64_t step, int64_t begin, int64_t pixels, const float *acc,
                  int64_t width, int64_t column, float *state) {
    if (to->finish) {
        to->finish(g, to, step, begin, pixels, acc, width, column, state);
        return;
    }
    int64_t of_step = g->n / to->steps * g->oh * g->ow;
    if (!to->n) write_block(g, pixels, acc, width, to->bias, column, to->values, to->is_half, step * of_step + begin);
    for (int64_t t = step * to->repeats; to->n && t < (step + 1) * to->repeats; t++) {
        int64_t fired = fire_block(to->n, pixels, g->oc, acc, width, to->bias, column, state, !t, to->values,
                                   to->membrane, to->is_half, t * of_step + begin);
        add_shared(to->fired + t, fired);
    }
}

/* `gather_blocks` by following the events. A task is a run of pixels at all steps, so that their current stays in a cache
 * for the neurons. */
static int gather_events(const events *e, weights w, const target *to, int apart, int threads) {
    const geometry *g = e->g;
    int64_t steps = to->steps, pixels = g->n / steps * g->oh * g->ow;
    /* Each run reads all weights of its channels. So with few pixels, threads divide the channels first */
    const int is_small = threads > 1 && steps * pixels < 4 * threads * LONGEST_RUN;
    const int64_t parts = apart && is_small ? maximum(1, words(g->oc)) : 1;
    const int64_t share = threads > 1 ? minimum(pixels, pixels * parts / (4 * threads)) : pixels;
    const int64_t run = maximum(SHORTEST_RUN, minimum(LONGEST_RUN / steps, share));
    TEAM {
        fields f = {0};
        float *acc = scratch(((steps + 1) * run + PANEL + 1) * BLOCK * sizeof(float));
        float *state = acc + steps * run * BLOCK, *rows = state + run * BLOCK;
        failed = !acc || !fields_open(&f, e, steps * run);
        for (int64_t task; !failed && (task = take(&counter)) / parts * run < pixels;) {
            int64_t begin = task / parts * run, count = minimum(run, pixels - begin), units;
            for (int64_t t = 0; t < steps; t++)
                fields_fill(&f, e, t * pixels + begin, t * pixels + begin + count, t * count);
            for (int64_t column = task % parts * BLOCK; column < g->oc; column += parts * BLOCK) {
                units = block_units(g->oc - column);
                sum_block(e, &f, steps * count, w, column, units, rows, acc);
                for (int64_t t = 0; t < steps; t++)
                    finish_block(g, to, t, begin, count, acc + t * count * units * UNIT, units * UNIT, column, state);
            }
        }
        fields_close(&f);
        free(acc);
    }
    return failed;
}

/* FP and BP: for each target pixel, the sum over taps and events of value * weight[tap][channel]. With `apart`, different
 * threads may finish the blocks of a pixel's channels. Returns 0, or 1 where memory ran out. */
int gather_blocks(const geometry *g, int kind, const void *source, weights w, const target *to, int apart, int threads) {
    if (kind != BITS && is_narrow(g)) return narrow_gather(g, source, kind == HALVES, w, to, threads);
    events e;
    int failed;
    if (!events_open(&e, g, kind, source, threads)) failed = 1;
    else if (g->is_backward && w.is_half && to->is_half && suits_winograd(&e)) failed = winograd_gather(&e, w.rows, to, threads);
    else if (kind != BITS && can_spread(g, to)) failed = spread(&e, w, to, threads);
    else failed = gather_events(&e, w, to, apart, threads);
    events_close(&e);
    return failed;
}

int gather(const geometry *g, int kind, const void *source, weights w, const target *to, int threads) {
    return gather_blocks(g, kind, source, w, to, !to->finish, threads);
}

/* `gather` for Python. With neurons `n`, `values` are their spikes, and fired[steps] counts them. */
int synapse_gather(const geometry *g, int kind, const void *source, const void *rows, int rows_are_half,
                   const float *bias, const neuron *n, int64_t steps, void *values, void *membrane, int is_half,
                   int64_t *fired, int threads) {
    const target to = {bias, n, steps, 1, values, membrane, is_half, fired, NULL, NULL};
    return gather(g, kind, source, (weights){rows, rows_are_half}, &to, threads);
}

/* `read_gradient` for `left` channels of c, from element `at` on. */
INLINE uint64_t read_block(const void *grad, int is_half, int64_t width, int64_t left, int64_t c, int64_t at,
                           int64_t pixels, float *out) {
    uint64_t live = 0;
    for (int64_t p = 0; p < pixels; p++, at += c, out += width) {
        mask found = {0};
        for (int64_t v = 0; v < width; v += LANES) {
            vec x = load(grad, at + v, is_half, left - v);
            found |= (mask)x;
            store_float(out + v, x);
        }
        live |= (uint64_t)any((found & 0x7fffffff) != 0) << p % 64;
    }
    return live;
}

/* One block of a gradient as floats [pixels][width]. For at most 64 pixels, it returns a bit for each where any of it is
 * not 0. */
uint64_t read_gradient(const geometry *g, const void *grad, int is_half, int64_t width, int64_t column, int64_t begin,
                       int64_t pixels, float *out) {
    const int64_t c = g->oc, at = begin * c + column;
    if (!is_half || c - column < width) return read_block(grad, is_half, width, c - column, c, at, pixels, out);
    switch (width / UNIT) { /* faster for the common cases */
    case 1: return read_block(grad, 1, UNIT, UNIT, c, at, pixels, out);
    case 2: return read_block(grad, 1, 2 * UNIT, 2 * UNIT, c, at, pixels, out);
    case 3: return read_block(grad, 1, 3 * UNIT, 3 * UNIT, c, at, pixels, out);
    default: return read_block(grad, 1, BLOCK, BLOCK, c, at, pixels, out);
    }
}

typedef uint64_t quad __attribute__((vector_size(32)));
typedef quad unaligned_quad __attribute__((aligned(8)));

/* Exchanges bits between words that are `side` apart in x: squares of a 64 x 64 matrix. `low` are the bits that stay in
 * the first of the two words. */
INLINE void exchange(quad *x, int side, uint64_t low) {
    for (int first = 0; first < 16; first += side / 2)
        for (int k = first; k < first + side / 4; k++) {
            quad a = x[k], b = x[k + side / 4], other = (a >> side ^ b) & low;
            x[k + side / 4] = b ^ other;
            x[k] = a ^ other << side;
        }
}

/* out[i] = bits i of the 64 words of x. */
INLINE void transpose_bits(const uint64_t *x, quad *out) {
    const quad two = {0x3333333333333333, 0x3333333333333333, ~0x3333333333333333, ~0x3333333333333333};
    const quad one = {0x5555555555555555, ~0x5555555555555555, 0x5555555555555555, ~0x5555555555555555};
    for (int k = 0; k < 16; k++) { /* inside a register */
        quad a = ((const unaligned_quad *)x)[k];
        quad b = SHUFFLE(quad, a, a, 2, 3, 0, 1) & two;
        a = (a & two) | b << (quad){2, 2, 0, 0} >> (quad){0, 0, 2, 2};
        b = SHUFFLE(quad, a, a, 1, 0, 3, 2) & one;
        out[k] = (a & one) | b << (quad){1, 0, 1, 0} >> (quad){0, 1, 0, 1};
    }
    exchange(out, 4, 0x0f0f0f0f0f0f0f0f);
    exchange(out, 8, 0x00ff00ff00ff00ff);
    exchange(out, 16, 0x0000ffff0000ffff);
    exchange(out, 32, 0x00000000ffffffff);
}

/* out [pixels][PANEL] = the values of a panel's channels. In their map, those of one channel would share a few places in
 * the cache. */
INLINE void copy_values(const events *e, panel at, const int32_t *met, int64_t pixels, int is_half, float *out) {
    for (int64_t p = 0; p < pixels; p++, out += PANEL) {
        if (met[p] < 0) continue;
        const int64_t first = met[p] * e->g->c + at.channel;
        if (at.rows == PANEL) widen(e->values, is_half, first, PANEL, out); /* faster for the common case */
        else widen(e->values, is_half, first, at.rows, out);
    }
}

/* `synapse_scatter` by following the events. A task is one block of output channels in one chunk. */
static int scatter_events(const events *e, const void *grad, int is_half, float *partial, int64_t chunks, int threads) {
    const geometry *g = e->g;
    const int kind = e->kind;
    int64_t rows = g->kh * g->kw * g->c, pixels = g->n * g->oh * g->ow, blocks = (g->oc + BLOCK - 1) / BLOCK;
    TEAM {
        fields f = {0};
        float *gradient = scratch((64 + 1) * BLOCK * sizeof(float));
        failed = !fields_open(&f, e, 64) || !gradient;
        for (int64_t task; !failed && (task = take(&counter)) < chunks * blocks;) {
            int64_t chunk = task / blocks, column = task % blocks * BLOCK;
            int64_t units = block_units(g->oc - column), width = units * UNIT;
            int64_t begin = pixels * chunk / chunks, end = pixels * (chunk + 1) / chunks;
            float *out = partial + (chunk * padded(g->oc) + column) * rows;
            clear_bytes(out, rows * width * sizeof(float));
            memset(gradient + 64 * width, 0, width * sizeof(float));
            for (; begin < end; begin += 64) {
                int64_t count = minimum(end - begin, 64);
                fields_fill(&f, e, begin, begin + count, 0);
                uint64_t live = read_gradient(g, grad, is_half, width, column, begin, count, gradient);
                for (int64_t k = 0; k < f.panels; k++) {
                    panel at = panel_at(e, k);
                    _Alignas(64) float copied[64 * PANEL];
                    if (kind == HALVES) copy_values(e, at, f.met + at.tap * 64, count, 1, copied);
                    if (kind == FLOATS) copy_values(e, at, f.met + at.tap * 64, count, 0, copied);
                    const values of = {copied, 0, 0, NULL};
                    union {
                        quad quads[16];
                        uint64_t words[64];
                    } bits;
                    transpose_bits(f.bits + k * 64, bits.quads);
                    scatters[kind != BITS][units - 1](bits.words, live, at.rows, gradient, of, out + at.row * width);
                }
            }
        }
        fields_close(&f);
        free(gradient);
    }
    return failed;
}

/* partial[chunk][block][taps * c][width] = sum over the target pixels of a chunk of gradient x event. The order of
 * additions does not depend on the number of threads. */
int synapse_scatter(const geometry *g, int kind, const void *source, const void *grad, int is_half, float *partial,
                    int64_t chunks, int threads) {
    if (kind != BITS && is_narrow(g))
        return narrow_scatter(g, source, kind == HALVES, grad, is_half, partial, chunks, threads);
    events e;
    const int failed = !events_open(&e, g, kind, source, threads) ||
                       (is_half && !g->transposed && suits_winograd(&e)
                            ? winograd_scatter(&e, grad, partial, chunks, threads)
                            : scatter_events(&e, grad, is_half, partial, chunks, threads));
    events_close(&e);
    return failed;
}
