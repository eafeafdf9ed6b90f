/* Winograd's F(4x4, 3x3) in integers. A square of 16 outputs takes 36 products instead of 144, and its sums are exact.
 *
 * The transforms are scaled, so that all numbers are whole. They then give each sum times 9 and times up to 64, modulo
 * 2^32. The 9 has an inverse, but the 64 costs six bits. So a sum must fit 26 bits, and a transformed input or weight
 * 16 bits. `measure_winograd_range` in native/integer.py checks that. */
#include "integer_step.h"

enum { SIDE = 4, WINDOW = SIDE + 2, PLANES = WINDOW * WINDOW };
enum { SQUARES = 2 * TILE };            /* of a task; they lie in one row */
enum { VECTORS = LANES == 16 ? 4 : 2 }; /* of outputs, whose sums for a tile of squares fit the registers */
enum { GROUP = 32 };                    /* pairs of a square's inputs that lie together */
enum { GROUP_VECTORS = GROUP / LANES, LINE_VECTORS = 16 / LANES };
static const uint32_t INVERSE_OF_9 = 0x38e38e39;

/* Unsigned, because sums wrap around, and the lanes after the last channel have any value. */
typedef uint16_t pairs __attribute__((vector_size(4 * LANES), aligned(2), may_alias));
typedef uint32_t wrapping __attribute__((vector_size(4 * LANES), may_alias));

INLINE void expand_weights(const pairs *x, pairs *y) {
    const pairs even = x[0] + x[2], even_of_two = x[0] + 4 * x[2];
    y[0] = 6 * x[0], y[5] = 6 * x[2];
    y[1] = even + x[1], y[2] = even - x[1];
    y[3] = even_of_two + 2 * x[1], y[4] = even_of_two - 2 * x[1];
}

INLINE void expand_inputs(const pairs *x, pairs *y) {
    const pairs even = x[4] - 4 * x[2], odd = x[3] - 4 * x[1];
    const pairs even_of_two = x[4] - x[2], odd_of_two = 2 * (x[3] - x[1]);
    y[0] = even_of_two + 4 * (x[0] - x[2]), y[5] = x[5] - x[3] - 2 * odd_of_two;
    y[1] = even + odd, y[2] = even - odd;
    y[3] = even_of_two + odd_of_two, y[4] = even_of_two - odd_of_two;
}

/* Output i is too large by a factor of 3 times 2 to the power `count_spare_bits(i)`. */
INLINE void reduce_products(const wrapping *x, wrapping *y) {
    const wrapping even = x[1] + x[2], odd = x[1] - x[2], even_of_two = x[3] + x[4], odd_of_two = x[3] - x[4];
    y[0] = x[0] - 4 * even + even_of_two, y[1] = odd_of_two - 2 * odd;
    y[2] = even_of_two - even, y[3] = 2 * odd_of_two - odd + x[5];
}
INLINE int count_spare_bits(int i) { return i < 2 ? 3 - i : 1; }

/* Applies `ALONG` to the columns and then to the rows of FROM x FROM vectors, which gives TO x TO. The expression `READ`
 * is the vector at (i, j), and the statement `WRITE` stores `result` for (i, j). */
#define TRANSFORM(TYPE, ALONG, FROM, TO, READ, WRITE)                                                            \
    do {                                                                                                         \
        TYPE column[FROM], line[TO], rows[TO][FROM];                                                             \
        UNROLLED for (int j = 0; j < FROM; j++) {                                                                \
            UNROLLED for (int i = 0; i < FROM; i++) column[i] = READ;                                            \
            ALONG(column, line);                                                                                 \
            UNROLLED for (int i = 0; i < TO; i++) rows[i][j] = line[i];                                          \
        }                                                                                                        \
        UNROLLED for (int i = 0; i < TO; i++) {                                                                  \
            ALONG(rows[i], line);                                                                                \
            UNROLLED for (int j = 0; j < TO; j++) {                                                              \
                const TYPE result = line[j];                                                                     \
                WRITE;                                                                                           \
            }                                                                                                    \
        }                                                                                                        \
    } while (0)

/* A transformed operand has a plane for each of the 36 places. With a spare line, planes spread over the cache's sets. */
typedef struct {
    int64_t words, outputs, panels; /* pairs of input channels; vectors of output channels; groups of VECTORS of those */
    int64_t input_plane;            /* vectors of [groups][SQUARES][GROUP_VECTORS] */
} layout;
enum { PRODUCT_PLANE = SQUARES * VECTORS + LINE_VECTORS };

static layout plan_layout(const step *s) {
    const int64_t words = s->c / 2, groups = (words + GROUP - 1) / GROUP;
    const int64_t outputs = LANES == 16 ? (s->oc + LANES - 1) / LANES : (s->oc + BLOCK - 1) / BLOCK * 2;
    const int64_t panels = (outputs + VECTORS - 1) / VECTORS;
    return (layout){words, outputs, panels, groups * SQUARES * GROUP_VECTORS + LINE_VECTORS};
}

INLINE int64_t count_vectors(const layout *l, int64_t panel) { return minimum(VECTORS, l->outputs - panel * VECTORS); }

/* To [panels][PLANES][words][vectors of the panel]. */
SEPARATE void transform_weights(const layout *l, const pairs *weights, pairs *out) {
    const int64_t words = l->words;
    for (int64_t v = 0; v < l->outputs; v++) {
        const int64_t vectors = count_vectors(l, v / VECTORS);
        const pairs *from = weights + v / 2 * 9 * words * 2 + v % 2;
        pairs *to = out + v / VECTORS * PLANES * words * VECTORS + v % VECTORS;
        for (int64_t k = 0; k < words; k++, from += 2, to += vectors)
            TRANSFORM(pairs, expand_weights, 3, WINDOW, from[(3 * i + j) * words * 2],
                      to[(WINDOW * i + j) * words * vectors] = result);
    }
}

/* Copies WINDOW rows of so many `columns`, with zeros beyond the image. */
static void copy_band(const step *s, const uint8_t *memory, int64_t image, int64_t top, int64_t left, int64_t columns,
                      int16_t *out) {
    const int64_t c = s->c, before = left < 0, inside = minimum(columns, s->w - left) - before;
    for (int64_t row = top; row < top + WINDOW; row++, out += columns * c) {
        if (row < 0 || row >= s->h) {
            memset(out, 0, columns * c * sizeof(*out));
            continue;
        }
        if (before) memset(out, 0, c * sizeof(*out));
        copy_integer_inputs(s, memory, (image * s->h + row) * s->w + left + before, inside, (uint8_t *)(out + before * c));
        if (before + inside < columns) memset(out + (before + inside) * c, 0, (columns - before - inside) * c * sizeof(*out));
    }
}

SEPARATE void transform_inputs(const layout *l, const int16_t *band, int64_t squares, pairs *out) {
    const int64_t c = 2 * l->words, row = (SIDE * squares + 2) * c, plane = l->input_plane;
    for (int64_t square = 0; square < squares; square++)
        for (int64_t k = 0; k * 2 * LANES < c; k++) {
            const int16_t *from = band + square * SIDE * c + k * 2 * LANES;
            pairs *to = out + (k / GROUP_VECTORS * SQUARES + square) * GROUP_VECTORS + k % GROUP_VECTORS;
            TRANSFORM(pairs, expand_inputs, WINDOW, WINDOW, *(const pairs *)(from + i * row + j * c),
                      (*to = result, to += plane));
        }
}

/* Multiplies one plane of a tile of squares. */
INLINE void multiply_tile(const uint8_t *x, const mask *w, int64_t words, mask *out, int vectors, int mode) {
    partial acc[TILE][VECTORS];
    UNROLLED for (int p = 0; p < TILE; p++) UNROLLED for (int v = 0; v < vectors; v++) acc[p][v] = (partial){0};
    do {
        const uint8_t *at = x, *end = x + 4 * minimum(GROUP, words);
        do {
            UNROLLED for (int p = 0; p < TILE; p++) {
                const mask word = splat_word(at + 4 * GROUP * p);
                UNROLLED for (int v = 0; v < vectors; v++) acc[p][v] = add_products(acc[p][v], word, w[v], mode);
            }
            w += vectors;
        } while ((at += 4) < end);
        x += 4 * GROUP * SQUARES;
    } while ((words -= GROUP) > 0);
    UNROLLED for (int p = 0; p < TILE; p++)
        UNROLLED for (int v = 0; v < vectors; v++) out[p * VECTORS + v] = total_of(acc[p][v], mode);
}

INLINE void multiply_squares(const pairs *x, const mask *w, int64_t words, int64_t squares, mask *out, int vectors, int mode) {
    for (int64_t p = 0; p < squares; p += TILE)
        multiply_tile((const uint8_t *)(x + p * GROUP_VECTORS), w, words, out + p * VECTORS, vectors, mode);
}

SEPARATE UNSCHEDULED void multiply_plane(const pairs *x, const mask *w, int64_t words, int64_t squares, mask *out, int64_t vectors,
                                         int64_t mode) {
#if LANES == 16
#define MULTIPLY(COUNT)                                                                                          \
    if (vectors == COUNT && mode == WIDE_DOT) multiply_squares(x, w, words, squares, out, COUNT, WIDE_DOT);      \
    else if (vectors == COUNT) multiply_squares(x, w, words, squares, out, COUNT, WIDE)
    MULTIPLY(1);
    MULTIPLY(2);
    MULTIPLY(3);
    MULTIPLY(4);
#else
    (void)vectors, (void)mode; /* all panels are full, and NEON's dot product is only for bytes */
    multiply_squares(x, w, words, squares, out, VECTORS, WIDE);
#endif
}

/* Each plane fetches a sixth of a row: of the task's output at the pixel `corner`, and of the next task's input. */
INLINE void fetch_for_plane(const step *s, const uint8_t *memory, int64_t corner, int64_t next_corner, int plane) {
    enum { PIXELS = SIDE * SQUARES / WINDOW };
    const int64_t offset = plane / WINDOW * s->w + plane % WINDOW * PIXELS;
    fetch_inputs(s, memory, next_corner - s->w + offset, PIXELS);
    if (plane / WINDOW < SIDE) fetch_outputs(s, memory, corner + offset, PIXELS);
}

/* The sums of a block's `vectors`, by row and column. */
SEPARATE void transform_products(const wrapping *products, int64_t squares, int64_t vectors, mask (*sums)[SIDE * SQUARES][2]) {
    for (int64_t square = 0; square < squares; square++)
        for (int64_t v = 0; v < vectors; v++)
            TRANSFORM(wrapping, reduce_products, WINDOW, SIDE, products[(WINDOW * i + j) * PRODUCT_PLANE + square * VECTORS + v],
                      sums[i][SIDE * square + j][v] = (mask)(result * INVERSE_OF_9) >> (count_spare_bits(i) + count_spare_bits(j)));
}

int convolve_integer_squares(const step *s, const operands *o, uint8_t *memory, int is_half, int threads) {
    const layout l = plan_layout(s);
    const int64_t across = (s->ow + SIDE * SQUARES - 1) / (SIDE * SQUARES), down = (s->oh + SIDE - 1) / SIDE;
    const int64_t panel_vectors = PLANES * l.words * VECTORS;
    pairs *weights = scratch(l.panels * panel_vectors * sizeof(pairs));
    if (!weights) return 1;
    transform_weights(&l, (const pairs *)o->weights, weights);
    TEAM {
        mask sums[SIDE][SIDE * SQUARES][2];
        const int64_t vectors = PLANES * (PRODUCT_PLANE + l.input_plane);
        mask *products = scratch(vectors * sizeof(mask) + WINDOW * (SIDE * SQUARES + 2) * s->c * sizeof(int16_t));
        failed |= !products;
        for (int64_t task; products && (task = take(&counter)) < s->n * down * across;) {
            pairs *inputs = (pairs *)(products + PLANES * PRODUCT_PLANE);
            int16_t *band = (int16_t *)(products + vectors);
            const int64_t left = task % across * SIDE * SQUARES, top = task / across % down * SIDE, image = task / across / down;
            const int64_t columns = minimum(SIDE * SQUARES, s->ow - left), rows = minimum(SIDE, s->oh - top);
            const int64_t squares = (columns + SIDE - 1) / SIDE, corner = (image * s->oh + top) * s->ow + left;
            const int64_t next_corner = corner + columns + (left + columns == s->ow) * (SIDE - 1) * s->ow;
            copy_band(s, memory, image, top - 1, left - 1, SIDE * squares + 2, band);
            transform_inputs(&l, band, squares, inputs);
            for (int64_t panel = 0; panel < l.panels; panel++) {
                const int64_t count = count_vectors(&l, panel);
                const mask *w = (const mask *)weights + panel * panel_vectors;
                for (int n = 0; n < PLANES; n++, w += l.words * count) {
                    if (panel == 0) fetch_for_plane(s, memory, corner, next_corner, n);
                    multiply_plane(inputs + n * l.input_plane, w, l.words, squares, products + n * PRODUCT_PLANE, count, o->mode);
                }
                for (int64_t v = 0; v < count; v += 2) {
                    transform_products((wrapping *)products + v, squares, minimum(2, count - v), sums);
                    for (int64_t i = 0; i < rows; i++)
                        fire_integer_block(s, o, memory, *sums[i], 2, corner + i * s->ow, columns, (panel * VECTORS + v) / 2, is_half);
                }
            }
        }
        free(products);
    }
    free(weights);
    return failed;
}
