/* BP and WG of 3x3 convolutions by Winograd's F(4x4, 3x3) (Lavin and Gray 2016). A square of 16 pixels takes 36 products
 * for each pair of channels, instead of 144. FP never comes here, because other last bits could flip a spike.
 *
 * The transforms multiply only by powers of two. So their bits do not depend on what the compiler fuses.
 *
 * Where the direct sum has no term, the transforms cancel only nearly. Such results are set to 0, because the cost model
 * counts non-zeros, and Adam would turn noise into a whole step. */
#include "winograd.h"

enum {
    SIDE = 4, PATCH = 6, POINTS = PATCH * PATCH, /* a square of outputs reads a patch of inputs */
    GATHERED_SQUARES = 36, SCATTERED_SQUARES = 48, /* most that are transformed at once */
    MOST_CHANNELS = 512,                           /* above, the transformed weights take over 36 MB */
};

INLINE int64_t divide_up(int64_t a, int64_t b) { return (a + b - 1) / b; }
INLINE int64_t count_squares(const geometry *g) { return g->n * divide_up(g->h, SIDE) * divide_up(g->w, SIDE); }

/* Times relative to that of a value in a dense tile of synapse.c (measured): of searching a value, of following an event,
 * and of a product at a point. The transforms are shared by all channels of the other side. That of the weights takes as
 * long as some squares. */
static const double SEARCH_TIME = .15, SPIKE_TIME = .7, VALUE_TIME = 1.6, PRODUCT_TIME = .85, TRANSFORM_TIME = 11.;
static const double WEIGHT_SQUARES = 8.;

/* With few channels, the transforms outweigh the products. `spread` is faster up to this density times its channels. */
static const double SPREAD_LIMIT = 14.;

/* `suits_winograd` for so many events. */
static int is_faster(const geometry *g, int kind, int64_t count) {
    const int keeps_size = g->stride == 1 && g->padding == 1 && !g->more_above && g->oh == g->h && g->ow == g->w;
    const int64_t pixels = g->n * g->h * g->w;
    if (g->kh != 3 || g->kw != 3 || !keeps_size || kind == FLOATS || !pixels || !g->oc) return 0;
    if (g->c % UNIT || g->oc % UNIT || maximum(g->c, g->oc) > MOST_CHANNELS) return 0;
    if (g->transposed && g->oc <= SPREAD_CHANNELS && is_sparse(count, g, SPREAD_LIMIT / (double)g->oc)) return 0;
    const double taps = (double)((3 * g->h - 2) * (3 * g->w - 2)) / (double)(g->h * g->w); /* that miss the padding */
    const double tiled = (double)(pixels * g->c);
    const double followed = SEARCH_TIME * tiled + (double)count * (kind == BITS ? SPIKE_TIME : VALUE_TIME);
    const double products = POINTS * ((double)count_squares(g) + WEIGHT_SQUARES) * (double)g->c;
    const double time = PRODUCT_TIME + TRANSFORM_TIME / (double)g->c + TRANSFORM_TIME / (double)g->oc;
    return time * products < taps * (followed < tiled ? followed : tiled);
}

int suits_winograd(const events *e) {
    const geometry *g = e->g;
    int64_t count = 0;
    for (int64_t i = 0; g->kh == 3 && i < g->n * g->h * g->w * words(g->c); i++) count += __builtin_popcountll(e->bits[i]);
    return is_faster(g, e->kind, count);
}

/* `suits_winograd` for a map of halves without any 0. */
int suits_dense_winograd(const geometry *g) { return is_faster(g, HALVES, g->n * g->h * g->w * g->c); }

/* The transforms of a line. Their points are 0, 1, -1, 2, -2 and infinity. */
enum { OF_INPUTS, TO_POINTS, FROM_POINTS };

INLINE void transform_inputs(const vec *x, vec *y) {
    const vec a = x[4] - 4.f * x[2], b = x[3] - 4.f * x[1], c = x[4] - x[2], d = x[3] - x[1];
    y[0] = c - 4.f * (x[2] - x[0]), y[5] = (x[5] - x[3]) - 4.f * d;
    y[1] = a + b, y[2] = a - b, y[3] = c + 2.f * d, y[4] = c - 2.f * d;
}

/* The values of the polynomial with these 3 or 4 coefficients. */
INLINE void evaluate(int count, const vec *x, vec *y) {
    const vec a = x[0] + x[2], b = count == 3 ? x[1] : x[1] + x[3];
    const vec c = x[0] + 4.f * x[2], d = count == 3 ? x[1] : x[1] + 4.f * x[3];
    y[0] = x[0], y[1] = a + b, y[2] = a - b, y[3] = c + 2.f * d, y[4] = c - 2.f * d, y[5] = x[count - 1];
}

/* The transpose of `evaluate`. */
INLINE void combine(int count, const vec *x, vec *y) {
    const vec a = x[1] + x[2], b = x[1] - x[2], c = x[3] + x[4], d = x[3] - x[4];
    y[0] = x[0] + a + c, y[1] = b + 2.f * d, y[2] = a + 4.f * c, y[3] = b + 8.f * d;
    y[count - 1] += x[5];
}

INLINE void transform_line(int which, int count, const vec *x, vec *y) {
    if (which == OF_INPUTS) transform_inputs(x, y);
    else if (which == TO_POINTS) evaluate(count, x, y);
    else combine(count, x, y);
}

/* The product at each point is divided by two of these. `TO_POINTS` does that. */
static const float DIVISORS[PATCH] = {4.f, -6.f, -6.f, 24.f, 24.f, 1.f};

/* Transforms the columns and then the rows of a square of vectors. `count` is the side that is not that of a patch. The
 * square's vectors follow each other, row by row, at the distances `x_step` and `y_step`. */
INLINE void transform(int which, int count, const void *x, int is_half, int64_t x_step, float *y, int64_t y_step) {
    const int from = which == TO_POINTS ? count : PATCH, to = which == FROM_POINTS ? count : PATCH;
    vec line[PATCH], result[PATCH], between[PATCH][PATCH];
    UNROLLED for (int j = 0; j < from; j++) {
        UNROLLED for (int i = 0; i < from; i++) line[i] = load(x, (i * from + j) * x_step, is_half, LANES);
        transform_line(which, count, line, result);
        UNROLLED for (int i = 0; i < to; i++) between[i][j] = result[i];
    }
    UNROLLED for (int i = 0; i < to; i++) {
        transform_line(which, count, between[i], result);
        UNROLLED for (int j = 0; j < to; j++, y += y_step)
            store_float(y, which == TO_POINTS ? result[j] * (1.f / (DIVISORS[i] * DIVISORS[j])) : result[j]);
    }
}

/* The distance of the planes of two points. A power of two would give all of them one place in the cache. */
INLINE int64_t pitch_of(int64_t values) { return values | UNIT; }

/* A map of bits or halves, with c channels. */
typedef struct {
    const void *x;
    int kind;
    int64_t c;
} source;

INLINE source find_source(const events *e) { return (source){e->kind == BITS ? e->bits : e->values, e->kind, e->g->c}; }

INLINE vec load_pixel(source s, int64_t pixel, int64_t channel) {
    if (s.kind == HALVES) return load_half((const half *)s.x + pixel * s.c + channel);
    const uint64_t word = ((const uint64_t *)s.x)[pixel * words(s.c) + (channel >> 6)];
    return select_lanes((uint32_t)(word >> (channel & 63)), splat(1.f));
}

/* The first pixel of a square. Squares are numbered as pixels are. */
typedef struct {
    int64_t image, top, left;
} corner;

INLINE corner find_corner(const geometry *g, int64_t square) {
    const int64_t across = divide_up(g->w, SIDE), down = divide_up(g->h, SIDE);
    return (corner){square / across / down, square / across % down * SIDE, square % across * SIDE};
}

/* out [POINTS][squares][width] = the transforms of `count` patches of inputs, or squares of gradients, for `width` channels
 * from `channel` on. */
INLINE void read_squares(int side, const geometry *g, source s, int64_t channel, int64_t width, int64_t first,
                         int64_t count, float *out) {
    _Alignas(64) float patch[POINTS][BLOCK];
    for (int64_t square = 0; square < count; square++) {
        const corner at = find_corner(g, first + square);
        for (int64_t done = 0; done < width; done += BLOCK) {
            const int64_t length = minimum(BLOCK, width - done);
            for (int i = 0; i < side; i++)
                for (int j = 0; j < side; j++) {
                    const int64_t y = at.top + i - (side - SIDE) / 2, x = at.left + j - (side - SIDE) / 2;
                    const int64_t pixel = (at.image * g->h + y) * g->w + x;
                    const int is_inside = (uint64_t)y < (uint64_t)g->h && (uint64_t)x < (uint64_t)g->w;
                    for (int64_t v = 0; v < BLOCK && v < length; v += LANES)
                        store_float(patch[i * side + j] + v, is_inside ? load_pixel(s, pixel, channel + done + v) : splat(0.f));
                }
            for (int64_t v = 0; v < length; v += LANES)
                transform(side == PATCH ? OF_INPUTS : TO_POINTS, SIDE, patch[0] + v, 0, BLOCK,
                          out + square * width + done + v, pitch_of(count * width));
        }
    }
}

SEPARATE void read_patches(const geometry *g, source s, int64_t channel, int64_t width, int64_t first, int64_t count,
                           float *out) {
    if (s.kind == BITS) read_squares(PATCH, g, (source){s.x, BITS, s.c}, channel, width, first, count, out);
    else read_squares(PATCH, g, (source){s.x, HALVES, s.c}, channel, width, first, count, out);
}

/* For `multiply`. */
INLINE void list_multiples(int64_t step, int64_t count, int32_t *out) {
    for (int64_t i = 0; i < count; i++) out[i] = (int32_t)(i * step);
}

/* A block of weights: their transforms [POINTS][c][width]. A bit of `nonzeros` [9][c] is set for each that is not 0.
 * `reach` has those of any row of a tap, and then those of any tap. */
typedef struct {
    float *points;
    uint64_t *nonzeros, *reach;
} block;

INLINE int64_t measure_block(int64_t c) { return POINTS * pitch_of(c * BLOCK) + 2 * padded(9 * c + 10); }

INLINE block find_block(float *memory, int64_t c, int64_t column) {
    float *points = memory + column / BLOCK * measure_block(c);
    uint64_t *nonzeros = (uint64_t *)(points + POINTS * pitch_of(c * BLOCK));
    return (block){points, nonzeros, nonzeros + 9 * c};
}

/* rows [9][c][width] -> a block. The transpose of a convolution is a convolution with the taps in reverse. */
static void transform_block(const geometry *g, const half *rows, int64_t width, block out) {
    const int64_t size = g->c * width;
    const half *first = g->transposed ? rows + 8 * size : rows;
    for (int64_t v = 0; v < size; v += LANES)
        transform(TO_POINTS, 3, first + v, 1, g->transposed ? -size : size, out.points + v, pitch_of(size));
    memset(out.reach, 0, 10 * sizeof(uint64_t));
    for (int64_t tap = 0; tap < 9; tap++) {
        uint64_t reach = 0;
        for (int64_t row = tap * g->c; row < (tap + 1) * g->c; row++) {
            uint64_t found = 0;
            for (int64_t v = 0; v < width; v += LANES) found |= (uint64_t)nonzero_bits(load_half(rows + row * width + v)) << v;
            reach |= out.nonzeros[row] = found;
        }
        out.reach[9] |= out.reach[tap] = reach;
    }
}

/* The channels of a block whose sum at a pixel of an image has a term. Usually the first event reaches all. */
INLINE uint64_t find_reached(const events *e, block b, int64_t image, int64_t pixel) {
    const int64_t c = e->g->c, area = e->g->h * e->g->w;
    uint64_t reached = 0;
    for (int64_t tap = 0; tap < 9 && reached != b.reach[9]; tap++) {
        const int64_t met = e->meetings[tap * area + pixel];
        for (int64_t word = 0; met >= 0 && word < words(c); word++) {
            uint64_t left = e->bits[(image * area + met) * words(c) + word];
            for (; left && b.reach[tap] & ~reached; left &= left - 1) reached |= b.nonzeros[tap * c + word * 64 + lowest(left)];
        }
    }
    return reached;
}

/* Hands a square's sums to their target, from its products at the points. */
static void finish_square(const events *e, block b, corner at, const float *products, int64_t pitch, int64_t width,
                          int64_t column, const target *to) {
    const geometry *g = e->g;
    _Alignas(64) float sums[SIDE * SIDE * BLOCK];
    for (int64_t v = 0; v < width; v += LANES) transform(FROM_POINTS, SIDE, products + v, 0, pitch, sums + v, width);
    for (int64_t i = 0, pixels = minimum(SIDE, g->w - at.left); i < minimum(SIDE, g->h - at.top); i++) {
        const int64_t first = (at.top + i) * g->w + at.left;
        float *line = sums + i * SIDE * width;
        for (int64_t j = 0; j < pixels; j++) {
            const uint64_t reached = find_reached(e, b, at.image, first + j);
            for (int64_t v = 0; reached != b.reach[9] && v < width; v += LANES)
                store_float(line + j * width + v, select_lanes((uint32_t)(reached >> v), load_float(line + j * width + v)));
        }
        finish_block(g, to, 0, at.image * g->h * g->w + first, pixels, line, width, column, NULL);
    }
}

static int transform_weights(const geometry *g, const half *rows, float *blocks, int threads) {
    threads = choose_team(threads, g->oc > BLOCK, 9 * g->c * g->oc);
    TEAM for (int64_t column; (column = take(&counter) * BLOCK) < g->oc;)
        transform_block(g, rows + column * 9 * g->c, minimum(BLOCK, g->oc - column), find_block(blocks, g->c, column));
    return failed;
}

/* Like `gather`, for a target without neurons and steps. A task is a run of squares. */
int winograd_gather(const events *e, const half *rows, const target *to, int threads) {
    const geometry *g = e->g;
    const int64_t c = g->c, squares = count_squares(g), run = minimum(GATHERED_SQUARES, divide_up(squares, threads));
    float *blocks = scratch(words(g->oc) * measure_block(c) * sizeof(float));
    if (!blocks) return 1;
    transform_weights(g, rows, blocks, threads);
    int32_t starts[GATHERED_SQUARES], terms[MOST_CHANNELS];
    list_multiples(c, GATHERED_SQUARES, starts), list_multiples(1, c, terms);
    TEAM {
        const int64_t input_size = POINTS * pitch_of(GATHERED_SQUARES * c);
        float *inputs = scratch((input_size + POINTS * pitch_of(GATHERED_SQUARES * BLOCK)) * sizeof(float));
        failed = !inputs;
        for (int64_t first; !failed && (first = take(&counter) * run) < squares;) {
            const int64_t count = minimum(run, squares - first);
            float *products = inputs + input_size;
            read_patches(g, find_source(e), 0, c, first, count, inputs);
            for (int64_t column = 0; column < g->oc; column += BLOCK) {
                const block b = find_block(blocks, c, column);
                const int64_t width = minimum(BLOCK, g->oc - column), pitch = pitch_of(count * width);
                for (int64_t point = 0; point < POINTS; point++)
                    multiply(inputs + point * pitch_of(count * c), starts, count, terms, c,
                             b.points + point * pitch_of(c * width), width, 0, products + point * pitch);
                for (int64_t k = 0; k < count; k++)
                    finish_square(e, b, find_corner(g, first + k), products + k * width, pitch, width, column, to);
            }
        }
        free(inputs);
    }
    free(blocks);
    return failed;
}

/* The marks of a map say which values are not 0: a bit for each place, in words [places / 32][c]. Each line of pixels has
 * an empty place after it, and each image an empty line. So a tap shifts all places by one distance. */
INLINE int64_t find_place(const geometry *g, int64_t image, int64_t y) { return (image * (g->h + 1) + y) * (g->w + 1); }

/* The marks of a map whose first pixel has the place `first`. NULL if there is not enough memory. */
INLINE int32_t *mark_nonzeros(const geometry *g, source s, int64_t first) {
    const int64_t bytes = (find_place(g, g->n + 1, 2) / 32 + 3) * s.c * sizeof(int32_t);
    int32_t *marks = scratch(bytes);
    if (!marks) return NULL;
    memset(marks, 0, bytes);
    for (int64_t line = 0; line < g->n * g->h; line++)
        for (int64_t x = 0, place = first + find_place(g, line / g->h, line % g->h); x < g->w; x++, place++) {
            const int32_t bit = (int32_t)(1u << (place & 31));
            int32_t *word = marks + (place >> 5) * s.c;
            for (int64_t v = 0; v < s.c; v += LANES) *(mask *)(word + v) |= (load_pixel(s, line * g->w + x, v) != 0.f) & bit;
        }
    return marks;
}

/* Clears those of a row of weight gradients whose input and gradient never meet in the words from `begin` to `end`. `x`
 * are the marks of that input, which is `shift` places ahead. */
INLINE void clear_unmet(const geometry *g, const int32_t *x, int64_t shift, const int32_t *grad, int64_t begin, int64_t end,
                        int64_t width, float *row) {
    const int vectors = (int)(width / LANES);
    mask unmet[BLOCK / LANES], left = {0};
    for (int v = 0; v < vectors; v++) left |= unmet[v] = load_float(row + v * LANES) != 0.f;
    for (int64_t word = begin; word < end && any(left); word++) {
        const int32_t *ahead = x + (word + (shift >> 5)) * g->c;
        const uint64_t pair = (uint32_t)ahead[0] | (uint64_t)(uint32_t)ahead[g->c] << 32;
        const int32_t places = (int32_t)(pair >> (shift & 31));
        left = (mask){0};
        for (int v = 0; v < vectors; v++) left |= unmet[v] &= (*(const mask *)(grad + word * g->oc + v * LANES) & places) == 0;
    }
    if (!any(left)) return;
    for (int v = 0; v < vectors; v++) store_float(row + v * LANES, blend(unmet[v], splat(0.f), load_float(row + v * LANES)));
}

/* A task of WG: the squares from `begin` to `end`, `inputs` channels from `channel` on, and `width` from `column` on. */
typedef struct {
    int64_t begin, end, channel, inputs, column, width;
} part;

/* sums [POINTS][inputs][width] = the sum of the products of a part's squares. `space` holds their transforms. */
static void sum_squares(const events *e, const half *grad, part p, float *space, float *sums) {
    const geometry *g = e->g;
    float *inputs = space, *gradients = space + POINTS * pitch_of(SCATTERED_SQUARES * BLOCK);
    int32_t starts[BLOCK], terms[SCATTERED_SQUARES];
    list_multiples(1, p.inputs, starts), list_multiples(p.inputs, SCATTERED_SQUARES, terms);
    if (p.begin == p.end) memset(sums, 0, POINTS * pitch_of(p.inputs * p.width) * sizeof(float));
    for (int64_t first = p.begin, count; first < p.end; first += count) {
        count = divide_up(p.end - first, divide_up(p.end - first, SCATTERED_SQUARES));
        read_patches(g, find_source(e), p.channel, p.inputs, first, count, inputs);
        read_squares(SIDE, g, (source){grad, HALVES, g->oc}, p.column, p.width, first, count, gradients);
        for (int64_t point = 0; point < POINTS; point++)
            multiply(inputs + point * pitch_of(count * p.inputs), starts, p.inputs, terms, count,
                     gradients + point * pitch_of(count * p.width), p.width, first > p.begin,
                     sums + point * pitch_of(p.inputs * p.width));
    }
}

/* out [9][c][width], from the part's first channel on = its weight gradients, from their sums at the points. */
static void finish_part(const geometry *g, part p, const float *sums, const int32_t *x_marks, const int32_t *grad_marks,
                        float *out) {
    const corner first = find_corner(g, p.begin), last = find_corner(g, p.end - 1);
    const int64_t begin = find_place(g, first.image, first.top) / 32;
    const int64_t end = divide_up(find_place(g, last.image, minimum(g->h, last.top + SIDE)), 32);
    for (int64_t v = 0; v < p.inputs * p.width; v += LANES)
        transform(FROM_POINTS, 3, sums + v, 0, pitch_of(p.inputs * p.width), out + v, g->c * p.width);
    for (int64_t tap = 0; tap < 9; tap++)
        for (int64_t i = 0, shift = find_place(g, 0, tap / 3) + tap % 3; i < p.inputs; i++) {
            const int32_t *x = x_marks + p.channel + i, *grad = grad_marks + p.column;
            float *row = out + (tap * g->c + i) * p.width;
            if (p.width == BLOCK) clear_unmet(g, x, shift, grad, begin, end, BLOCK, row); /* faster for the common case */
            else clear_unmet(g, x, shift, grad, begin, end, p.width, row);
        }
}

/* Like `synapse_scatter`, for a geometry that is not transposed. A task is some inputs and a block of outputs, in one
 * chunk. Each task transforms the gradient, so a block of inputs is divided only if threads would be idle. */
int winograd_scatter(const events *e, const half *grad, float *partial, int64_t chunks, int threads) {
    const geometry *g = e->g;
    const int64_t squares = count_squares(g), blocks = words(g->oc);
    int64_t inputs = BLOCK;
    while (inputs > UNIT && chunks * blocks * divide_up(g->c, inputs) < threads) inputs /= 2;
    const int64_t rows = divide_up(g->c, inputs);
    int32_t *x_marks = mark_nonzeros(g, find_source(e), find_place(g, 0, 1) + 1);
    int32_t *grad_marks = mark_nonzeros(g, (source){grad, HALVES, g->oc}, 0);
    TEAM {
        const int64_t sums_size = POINTS * pitch_of(BLOCK * BLOCK);
        float *sums = scratch((sums_size + 2 * POINTS * pitch_of(SCATTERED_SQUARES * BLOCK)) * sizeof(float));
        failed = !x_marks || !grad_marks || !sums;
        for (int64_t task; !failed && (task = take(&counter)) < chunks * rows * blocks;) {
            const int64_t column = task % blocks * BLOCK, channel = task / blocks % rows * inputs, chunk = task / blocks / rows;
            const part p = {squares * chunk / chunks, squares * (chunk + 1) / chunks, channel,
                            minimum(inputs, g->c - channel), column, minimum(BLOCK, g->oc - column)};
            sum_squares(e, grad, p, sums + sums_size, sums);
            finish_part(g, p, sums, x_marks, grad_marks, partial + (chunk * g->oc + column) * 9 * g->c + channel * p.width);
        }
        free(sums);
    }
    free(x_marks);
    free(grad_marks);
    return failed;
}
