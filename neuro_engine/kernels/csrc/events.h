/* Events: which channels of a pixel are not zero, and which rows of weights they select. */
#ifndef NEURO_ENGINE_EVENTS_H
#define NEURO_ENGINE_EVENTS_H

#include "simd.h"

/* How a map of pixels is stored. */
enum { BITS, FLOATS, HALVES };

/* A convolution's geometry: the map that is read ("source") has h x w pixels of c channels, the map that is walked over
 * ("target") has oh x ow. A pixel of the target meets the source at target * stride + tap - padding; where transposed,
 * at those source pixels whose own taps meet the target. Rows have `more_above` added to their padding. With
 * `is_backward`, the source is a gradient of BP. Matches `Geometry` in native/events.py. */
typedef struct {
    int64_t n, h, w, c, oh, ow, oc, kh, kw, stride, padding, transposed, more_above, is_backward;
} geometry;

/* Where a place of the target meets an axis of the source through a tap, or -1. */
INLINE int64_t meet_axis(const geometry *g, int64_t place, int64_t tap, int64_t padding, int64_t length) {
    int64_t met = g->transposed ? place + padding - tap : place * g->stride + tap - padding;
    if (met < 0) return -1;
    if (g->transposed && g->stride > 1) {
        if (met % g->stride) return -1;
        met /= g->stride;
    }
    return met < length ? met : -1;
}

INLINE int64_t meet_row(const geometry *g, int64_t y, int64_t ky) {
    return meet_axis(g, y, ky, g->padding + g->more_above, g->h);
}

INLINE int64_t meet_column(const geometry *g, int64_t x, int64_t kx) { return meet_axis(g, x, kx, g->padding, g->w); }

/* Where target pixel (y, x) meets the source through tap (ky, kx): pixel inside its image, or -1. */
INLINE int64_t meet(const geometry *g, int64_t y, int64_t x, int64_t ky, int64_t kx) {
    const int64_t row = meet_row(g, y, ky), column = meet_column(g, x, kx);
    return row < 0 || column < 0 ? -1 : row * g->w + column;
}

INLINE int64_t words(int64_t channels) { return (channels + 63) / 64; }

enum {
    PANEL = 64,       /* rows of weights in a panel: one for each bit of a word */
    UNIT = 16,        /* rows of weights are padded to units of channels */
    BLOCK = 4 * UNIT, /* channels done at once, in registers */
};

INLINE int64_t block_units(int64_t channels) { return channels >= BLOCK ? 4 : (channels + UNIT - 1) / UNIT; }

/* The events of a map: a bit for each channel that is not zero, [pixels][words(c)], and the values where they are not
 * all 1. `meetings` is where each target pixel of an image meets the source: [taps][oh * ow], or -1. */
typedef struct {
    const geometry *g;
    int kind;
    const void *values;
    const uint64_t *bits;
    uint64_t *own_bits;
    int32_t *meetings;
    uint8_t *framed;  /* the bits of spikes as whole bytes, with zeros around each image; or NULL */
    uint64_t *fields; /* of all target pixels, if each is one word; or NULL */
} events;

/* The bits of a source of values, which the caller frees. NULL if there is not enough memory. */
uint64_t *find_events(const geometry *g, const void *x, int is_half, int threads);

/* Returns 0 if there is not enough memory. `source` are bits or values, as `kind` says. */
int events_open(events *e, const geometry *g, int kind, const void *source, int threads);
void events_close(events *e);

/* The receptive fields of some target pixels. The weights have a row for each tap and source channel; consecutive rows
 * are a panel. Without values a panel may have rows of several taps, with values it has those of one. */
typedef struct {
    int64_t capacity, panels;
    uint64_t *bits; /* [panels][capacity]: the rows that a pixel's events select */
    int32_t *met;   /* [taps][capacity]: source pixel, or -1 */
} fields;

int fields_open(fields *f, const events *e, int64_t capacity);
void fields_close(fields *f);

/* Fills in target pixels begin..end, numbered over all images, from place `to` on. */
void fields_fill(fields *f, const events *e, int64_t begin, int64_t end, int64_t to);

/* The panel's first row of weights, how many it has, its tap, and its first channel. */
typedef struct {
    int64_t row, rows, tap, channel;
} panel;

INLINE panel panel_at(const events *e, int64_t number) {
    int64_t c = e->g->c, all = e->g->kh * e->g->kw * c;
    panel p = {number * PANEL, 0, 0, 0};
    if (e->kind != BITS) {
        p.tap = number / words(c), p.channel = number % words(c) * PANEL;
        p.row = p.tap * c + p.channel, all = (p.tap + 1) * c;
    }
    p.rows = all - p.row < PANEL ? all - p.row : PANEL;
    return p;
}

#endif
