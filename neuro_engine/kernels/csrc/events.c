#include "kernels.h"

uint64_t *find_events(const geometry *g, const void *x, int is_half, int threads) {
    int64_t pixels = g->n * g->h * g->w;
    int32_t graded;
    uint64_t *bits = scratch(pixels * (words(g->c) * sizeof(uint64_t) + sizeof(int32_t)));
    if (bits) pack(x, is_half, pixels, g->c, bits, (int32_t *)(bits + pixels * words(g->c)), &graded, threads);
    return bits;
}

/* Images [n][lines][pixels][c / 8] with their padding. There, a row of a receptive field is consecutive bytes. */
typedef struct {
    int64_t top, lines, pixel_bytes, line_bytes;
} frame;

INLINE int can_frame(const geometry *g) {
    return !g->transposed && g->c && g->c % 8 == 0 && g->kw > 1 && g->padding >= 0 && g->padding + g->more_above >= 0;
}

INLINE frame measure_frame(const geometry *g) {
    const int64_t top = g->padding + g->more_above, pixels = maximum((g->ow - 1) * g->stride + g->kw, g->padding + g->w);
    return (frame){top, maximum((g->oh - 1) * g->stride + g->kh, top + g->h), g->c / 8, pixels * (g->c / 8)};
}

/* NULL if there is not enough memory. Whole words are written and read, so one more follows the last image. */
static uint8_t *frame_bits(const geometry *g, const uint64_t *bits) {
    const frame f = measure_frame(g);
    const int64_t wide = words(g->c), w = g->w;
    uint8_t *framed = calloc(g->n * f.lines * f.line_bytes + sizeof(uint64_t), 1);
    for (int64_t image = 0; framed && image < g->n; image++)
        for (int64_t y = 0; y < g->h; y++, bits += w * wide) {
            uint8_t *line = framed + (image * f.lines + f.top + y) * f.line_bytes + g->padding * f.pixel_bytes;
            if (wide == 1) /* a word's bytes after the last channel are 0, and the next pixel overwrites them */
                for (int64_t x = 0; x < w; x++) memcpy(line + x * f.pixel_bytes, bits + x, sizeof(uint64_t));
            else
                for (int64_t x = 0; x < w; x++) memcpy(line + x * f.pixel_bytes, bits + x * wide, f.pixel_bytes);
        }
    return framed;
}

/* True for a large kernel whose whole field fits a word. */
INLINE int can_slide(const geometry *g) {
    const int64_t taps = g->kh * g->kw;
    return !g->transposed && taps > 9 && g->c && taps * g->c <= 64 && g->padding >= 0 && g->oh && g->ow;
}

/* out[i] = the words x[i + k distance] for k < terms, side by side, each of `length` bits. */
INLINE void join_words(const uint64_t *restrict x, int64_t terms, int64_t distance, int64_t length, int64_t count,
                       uint64_t *restrict out) {
    for (int64_t i = 0; i < count; i++) out[i] = x[i];
    for (int64_t k = 1; k < terms; k++)
        for (int64_t i = 0; i < count; i++) out[i] |= x[i + k * distance] << k * length;
}

/* The fields of all target pixels, or NULL if there is not enough memory. An image with its borders is one long row. Its
 * words are joined to the rows of a window, and those that begin a field to the field. */
static uint64_t *slide_words(const geometry *g, const uint64_t *bits, int threads) {
    const int64_t stride = g->stride, ow = g->ow, top = g->padding + g->more_above, lines = (g->oh - 1) * stride + g->kh;
    const int64_t line = maximum((ow - 1) * stride + g->kw, g->padding + g->w), length = g->kw * g->c;
    uint64_t *fields = scratch(g->n * g->oh * ow * sizeof(uint64_t));
    TEAM {
        uint64_t *framed = calloc(2 * lines * line, sizeof(uint64_t));
        failed = !fields || !framed;
        for (int64_t image; !failed && (image = take(&counter)) < g->n;) {
            uint64_t *rows = framed + lines * line;
            for (int64_t y = maximum(0, -top); y < minimum(g->h, lines - top); y++)
                copy_bytes(framed + (top + y) * line + g->padding, bits + (image * g->h + y) * g->w, g->w * sizeof(uint64_t));
            join_words(framed, g->kw, 1, g->c, lines * line - g->kw + 1, rows);
            for (int64_t y = 0; y < lines; y++)
                for (int64_t x = 0; x < ow; x++) rows[y * ow + x] = rows[y * line + x * stride];
            for (int64_t y = 0; y < g->oh; y++)
                join_words(rows + y * stride * ow, g->kh, ow, length, ow, fields + (image * g->oh + y) * ow);
        }
        free(framed);
    }
    if (failed) free(fields);
    return failed ? NULL : fields;
}

int events_open(events *e, const geometry *g, int kind, const void *source, int threads) {
    int64_t area = g->oh * g->ow;
    *e = (events){g, kind, kind == BITS ? NULL : source, kind == BITS ? source : NULL, NULL, NULL, NULL, NULL};
    int32_t *met = e->meetings = scratch((g->kh * g->kw * area + g->ow) * sizeof(int32_t));
    if (!met) return 0;
    int32_t *columns = met + g->kh * g->kw * area; /* of one tap; all rows share them */
    for (int64_t ky = 0; ky < g->kh; ky++)
        for (int64_t kx = 0; kx < g->kw; kx++) {
            for (int64_t x = 0; x < g->ow; x++) columns[x] = (int32_t)meet_column(g, x, kx);
            for (int64_t y = 0; y < g->oh; y++, met += g->ow) {
                const int32_t first = (int32_t)(meet_row(g, y, ky) * g->w);
                for (int64_t x = 0; x < g->ow; x++) met[x] = (first | columns[x]) < 0 ? -1 : first + columns[x];
            }
        }
    if (kind == BITS && can_slide(g)) return (e->fields = slide_words(g, source, threads)) != NULL;
    if (kind == BITS && can_frame(g)) return (e->framed = frame_bits(g, source)) != NULL;
    return kind == BITS || (e->bits = e->own_bits = find_events(g, source, kind == HALVES, threads));
}

void events_close(events *e) {
    free(e->meetings);
    free(e->own_bits);
    free(e->framed);
    free(e->fields);
}

int fields_open(fields *f, const events *e, int64_t capacity) {
    int64_t taps = e->g->kh * e->g->kw, c = e->g->c;
    f->capacity = capacity;
    f->panels = e->kind == BITS ? words(taps * c) : taps * words(c);
    f->bits = scratch(f->panels * capacity * sizeof(uint64_t));
    f->met = scratch(taps * capacity * sizeof(int32_t));
    return f->bits && f->met;
}

void fields_close(fields *f) {
    free(f->bits);
    free(f->met);
}

/* The first of the `wide` words of source pixel `met`; nothing if that is -1. */
INLINE uint64_t seen(const uint64_t *bits, int64_t wide, int32_t met) {
    int64_t outside = met >> 31; /* all bits, or none */
    return bits[(met & ~outside) * wide] & ~(uint64_t)outside;
}

/* Puts a word of channels for each pixel at bit `place` of the fields, which are 0 there. */
INLINE void put(fields *f, const events *e, const int32_t *met, int64_t word, int64_t place, int64_t count,
                int64_t to) {
    int64_t shift = place % 64, left = e->g->c - word * 64, wide = words(e->g->c);
    const uint64_t *bits = e->bits + word;
    uint64_t *out = f->bits + place / 64 * f->capacity + to, *next = out + f->capacity;
    if (!shift)
        for (int64_t p = 0; p < count; p++) out[p] = seen(bits, wide, met[p]);
    else if (shift + left <= 64)
        for (int64_t p = 0; p < count; p++) out[p] |= seen(bits, wide, met[p]) << shift;
    else
        for (int64_t p = 0; p < count; p++) {
            uint64_t x = seen(bits, wide, met[p]);
            out[p] |= x << shift;
            next[p] |= x >> (64 - shift);
        }
}

/* Fills in the fields of pixels begin..end of one image where all of a field fits a word. */
INLINE void fill_words(const events *e, int64_t begin, int64_t end, int32_t base, uint64_t *out) {
    const geometry *g = e->g;
    int64_t area = g->oh * g->ow, taps = g->kh * g->kw, c = g->c;
    const uint64_t *bits = e->bits;
    memset(out, 0, (end - begin) * sizeof(uint64_t));
    for (int64_t tap = 0; tap < taps; tap++) {
        const int32_t *from = e->meetings + tap * area + begin;
        for (int64_t p = 0; p < end - begin; p++)
            out[p] |= seen(bits, 1, (from[p] + base) | from[p] >> 31) << tap * c;
    }
}

INLINE uint64_t load_word(const uint8_t *bytes) {
    uint64_t word;
    memcpy(&word, bytes, sizeof(word));
    return word;
}

/* Fills in the fields of `count` pixels, whose first bytes in the frame are `corners`. A word of a field is made of
 * pieces of its rows. */
INLINE void join_rows(const geometry *g, int64_t line_bytes, const uint8_t *const *corners, int64_t count,
                      int64_t capacity, uint64_t *bits) {
    const int64_t row_bytes = g->kw * (g->c / 8), rows = g->kh;
    for (int64_t ky = 0, filled = 0; ky < rows; ky++)
        for (int64_t byte = 0, length; byte < row_bytes; byte += length, filled += length) {
            length = minimum(row_bytes - byte, 8 - filled % 8);
            const int64_t from = ky * line_bytes + byte, shift = filled % 8 * 8;
            const uint64_t piece = ~0ull >> (64 - 8 * length);
            uint64_t *restrict out = bits + filled / 8 * capacity;
            if (shift)
                for (int64_t p = 0; p < count; p++) out[p] |= (load_word(corners[p] + from) & piece) << shift;
            else
                for (int64_t p = 0; p < count; p++) out[p] = load_word(corners[p] + from) & piece;
        }
}

/* `fields_fill` from framed bits. */
static void fill_framed(fields *f, const events *e, int64_t begin, int64_t end, int64_t to) {
    enum { PIXELS = 64 };
    const geometry g = *e->g;
    const frame k = measure_frame(&g);
    if (begin == end) return; /* there may be no pixels to divide by */
    int64_t x = begin % g.ow, y = begin / g.ow % g.oh, image = begin / (g.ow * g.oh);
    for (; begin < end; begin += PIXELS, to += PIXELS) {
        const uint8_t *corners[PIXELS];
        const int64_t count = minimum(PIXELS, end - begin);
        for (int64_t p = 0; p < count; p++) {
            corners[p] = e->framed + (image * k.lines + y * g.stride) * k.line_bytes + x * g.stride * k.pixel_bytes;
            if (++x == g.ow) x = 0, y++;
            if (y == g.oh) y = 0, image++;
        }
        join_rows(&g, k.line_bytes, corners, count, f->capacity, f->bits + to);
    }
}

void fields_fill(fields *f, const events *e, int64_t begin, int64_t end, int64_t to) {
    const geometry *g = e->g;
    int64_t area = g->oh * g->ow, count = end - begin, wide = words(g->c);
    if (e->fields) {
        memcpy(f->bits + to, e->fields + begin, count * sizeof(uint64_t));
        return;
    }
    if (e->framed) {
        fill_framed(f, e, begin, end, to);
        return;
    }
    if (e->kind == BITS && f->panels == 1) { /* faster for few channels */
        for (int64_t p = begin; p < end;) {
            int64_t first = p / area * area, stop = first + area < end ? first + area : end;
            fill_words(e, p - first, stop - first, (int32_t)(first / area * g->h * g->w), f->bits + to + p - begin);
            p = stop;
        }
        return;
    }
    int aligned = e->kind != BITS || g->c % PANEL == 0;
    for (int64_t k = 0; k < f->panels && !aligned; k++)
        memset(f->bits + k * f->capacity + to, 0, count * sizeof(uint64_t));
    for (int64_t tap = 0; tap < g->kh * g->kw; tap++) {
        int32_t *met = f->met + tap * f->capacity + to;
        for (int64_t p = begin; p < end;) {
            int64_t image = p / area, stop = (image + 1) * area < end ? (image + 1) * area : end;
            const int32_t *from = e->meetings + tap * area - image * area;
            int32_t base = (int32_t)(image * g->h * g->w);
            for (; p < stop; p++) met[p - begin] = (from[p] + base) | from[p] >> 31; /* -1 stays -1 */
        }
        for (int64_t word = 0; word < wide; word++)
            put(f, e, met, word, aligned ? (tap * wide + word) * 64 : tap * g->c + word * 64, count, to);
    }
}
