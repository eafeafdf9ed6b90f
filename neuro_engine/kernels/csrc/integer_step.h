/* A step of a network with integer weights: what integer.c and integer_winograd.c share. */
#ifndef NEURO_ENGINE_INTEGER_STEP_H
#define NEURO_ENGINE_INTEGER_STEP_H

#include "integer.h"

enum { MAX_PARTS = 8 };
enum { BLOCK = 2 * LANES }; /* output channels whose weights lie together */
enum { TILE = 6 };          /* pixels, or squares of pixels, whose sums fit the registers */
#undef UNROLLED
#define UNROLLED _Pragma("GCC unroll 12")

/* Some channels of a map. Its pixels are `pitch` bytes apart. */
typedef struct {
    int64_t place, pitch, channels;
} part;

/* Matches `_StepStruct` in native/integer.py. */
typedef struct {
    int64_t kind, n, h, w, c, oh, ow, oc, kernel, stride, padding;
    int64_t takes_pixels, is_wide, skip_kind;
    int64_t max_spikes;           /* 0: no neurons, the output is the current */
    int64_t is_signed;            /* whether spikes have a sign; a negative current is first multiplied by `factors` */
    int64_t shift;                /* SUM_POOL divides by 2 to this power */
    int64_t is_needed;            /* whether a step reads the map of a GATHER, and not just its parts */
    int64_t source, skip, target; /* places of maps in the memory */
    double unit;                  /* the value of an input of 1 */
    part parts[MAX_PARTS];        /* the input of a GATHER or a convolution; the rest have no channels */
} step;

/* Matches `IntegerNetwork.run`. */
typedef struct {
    const uint8_t *weights; /* [blocks][kernel][words of a row of the kernel][BLOCK] words; if NARROW, pairs of bytes */
    const int64_t *budgets; /* if NARROW, by block and panel: see `find_integer_budgets` */
    int64_t mode, suits_winograd;
    const float *scale, *bias, *factors;
    void *values; /* if not NULL, gets the output as floats or halves */
    float *sums;  /* if not NULL, gets each image's spikes by channel */
} operands;

/* Joins the parts of the input's pixels from `begin` on, in the width of the weights. It may write a vector too many. */
void copy_integer_inputs(const step *s, const uint8_t *memory, int64_t begin, int64_t pixels, uint8_t *out);

/* Large maps are not in the core's cache, and a task would wait for them. So the products of one task fetch the input
 * of the next, and the place of their own output, bit by bit. An address may be beyond its map. */
INLINE void fetch_bytes(uintptr_t address, int64_t count) {
    for (int64_t at = 0; at < count; at += 64) __builtin_prefetch((const void *)(address + at), 0, 2);
}

INLINE void fetch_inputs(const step *s, const uint8_t *memory, int64_t begin, int64_t pixels) {
    for (const part *p = s->parts; p < s->parts + MAX_PARTS && p->channels; p++)
        fetch_bytes((uintptr_t)memory + p->place + begin * p->pitch, pixels * p->pitch);
}

INLINE void fetch_outputs(const step *s, const uint8_t *memory, int64_t begin, int64_t pixels) {
    const int64_t bytes = s->oc * (s->max_spikes ? 1 + s->is_signed : 4);
    fetch_bytes((uintptr_t)memory + s->target + begin * bytes, pixels * bytes);
}

/* Writes a block of the output. `sums` has so many vectors for each pixel from `begin` on. */
void fire_integer_block(const step *s, const operands *o, uint8_t *memory, const mask *sums, int vectors, int64_t begin,
                        int64_t pixels, int64_t block, int is_half);

int convolve_integer_squares(const step *s, const operands *o, uint8_t *memory, int is_half, int threads);

#endif
