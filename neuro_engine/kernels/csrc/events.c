#include "kernels.h"

enum { MAX_LINE = 512 }; /* pixels of a line for `slide_words`, with its borders */

uint64_t *find_events(const geometry *g, const void *x, int is_half, int threads) {
    int64_t pixels = g->n * g->h * g->w;
    int32_t graded;
    uint64_t *bits = scratch(pixels * (words(g->c) * sizeof(uint64_t) + sizeof(int32_t)));
    if (bits) pack(x, is_half, pixels, g->c, bits, (int32_t *)(bits + pixels * words(g->c)), &graded, threads);
    return bits;
}

int events_open(events *e, const geometry *g, int kind, const void *source, int threads) {
    int64_t area = g->oh * g->ow;
    *e = (events){g, kind, kind == BITS ? NULL : source, kind == BITS ? source : NULL, NULL, NULL};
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
    return kind == BITS || (e->bits = e->own_bits = find_events(g, source, kind == HALVES, threads));
}

void events_close(events *e) {
    free(e->meetings);
    free(e->own_bits);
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

/* `fill_words` for line y of a convolution with a large kernel: each column of its windows is read only once. */
INLINE void slide_words(const geometry *g, const uint64_t *bits, int64_t y, uint64_t *out) {
    const int64_t top = y * g->stride - g->padding - g->more_above, c = g->c, length = g->kw * c;
    const int64_t width = maximum((g->ow - 1) * g->stride + g->kw, g->padding + g->w), w = g->w, ow = g->ow;
    uint64_t columns[MAX_LINE];
    memset(columns, 0, width * sizeof(uint64_t));
    uint64_t *restrict inside = columns + g->padding;
    for (int64_t ky = maximum(0, -top); ky < minimum(g->kh, g->h - top); ky++)
        for (int64_t x = 0; x < w; x++) inside[x] |= bits[(top + ky) * w + x] << ky * length;
    uint64_t windows[MAX_LINE];
    const int64_t stride = g->stride, count = (ow - 1) * stride + 1;
    memcpy(windows, columns, count * sizeof(uint64_t));
    for (int64_t kx = 1; kx < g->kw; kx++)
        for (int64_t x = 0; x < count; x++) windows[x] |= columns[x + kx] << kx * c;
    for (int64_t x = 0; x < ow; x++) out[x] = windows[x * stride];
}

/* Fills in the fields of pixels begin..end of one image where all of a field fits a word. */
INLINE void fill_words(const events *e, int64_t begin, int64_t end, int32_t base, uint64_t *out) {
    const geometry *g = e->g;
    int64_t area = g->oh * g->ow, taps = g->kh * g->kw, c = g->c;
    const uint64_t *bits = e->bits;
    const int is_short = maximum(g->ow * g->stride + g->kw, g->padding + g->w) <= MAX_LINE;
    if (taps > 9 && is_short && !g->transposed && g->padding >= 0 && begin % g->ow == 0)
        for (; begin + g->ow <= end; begin += g->ow, out += g->ow) slide_words(g, bits + base, begin / g->ow, out);
    memset(out, 0, (end - begin) * sizeof(uint64_t));
    for (int64_t tap = 0; begin < end && tap < taps; tap++) {
        const int32_t *from = e->meetings + tap * area + begin;
        for (int64_t p = 0; p < end - begin; p++)
            out[p] |= seen(bits, 1, (from[p] + base) | from[p] >> 31) << tap * c;
    }
}

void fields_fill(fields *f, const events *e, int64_t begin, int64_t end, int64_t to) {
    const geometry *g = e->g;
    int64_t area = g->oh * g->ow, count = end - begin, wide = words(g->c);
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
