/* A transformer's linear layer: each token becomes signed spike counts, which are multiplied by 8-bit weights.
 *
 * Nine in ten counts are not 0, so nothing is skipped. The counts are stored with an offset, as bytes from 1 to 127. Two
 * products then fit 16 bits, so the sums are exact with the byte instructions of every processor. */
#include "integer.h"

enum { MAX_COUNT = 63, OFFSET = 64 };
enum { LINE = 16 }; /* outputs whose words of weights lie together, in one line of the cache */
enum { VECTORS = LANES == 8 ? 2 : 4, BLOCK = VECTORS * LANES };
enum { TILE = LANES == 16 ? 6 : 4 }; /* tokens whose sums of a block fit the registers */
enum { CHUNK_BYTES = 320 << 10 };    /* counts that stay in the cache while all blocks pass */

/* Matches `TokenWeights.multiply`. Inputs and outputs are multiples of 64. */
typedef struct {
    int64_t inputs, outputs;
    const int8_t *words; /* [outputs / LINE][inputs / 4][LINE][4] */
    const int32_t *row_sums;
    const float *centre, *gain, *scale, *bias;
} token_weights;

/* Writes a token's counts, and the value of one spike. Returns how many counts are not 0. */
static int64_t encode_token(const token_weights *w, const float *x, uint8_t *counts, float *unit) {
    const int64_t inputs = w->inputs;
    const float *centre = w->centre, *gain = w->gain;
    vec peaks = splat(0x1p-30f);
    for (int64_t i = 0; i < inputs; i += LANES)
        peaks = larger(peaks, absolute((load_float(x + i) - load_float(centre + i)) * load_float(gain + i)));
    float peak = 0.f;
    for (int k = 0; k < LANES; k++) peak = peaks[k] > peak ? peaks[k] : peak;
    *unit = peak / MAX_COUNT;
    const float inverse = 1.f / *unit;
    int64_t events = 0;
    for (int64_t i = 0; i < inputs; i += LANES) {
        const vec scaled = (load_float(x + i) - load_float(centre + i)) * load_float(gain + i);
        const mask count = __builtin_convertvector(unfused(scaled * inverse) + (OFFSET + 0.5f), mask);
        store_bytes(counts + i, LANES, count);
        events += __builtin_popcount(set_bits(count != OFFSET));
    }
    return events;
}

/* Each lane adds the four products of its bytes. */
INLINE mask add_bytes(mask sum, mask x, mask w, int dot) {
#if defined(__aarch64__)
    if (dot) return total_of(add_products((partial){.low = (int32x4_t)sum}, x, w, NARROW_DOT), NARROW_DOT);
    const int16x8_t low = vmull_s8(vget_low_s8((int8x16_t)x), vget_low_s8((int8x16_t)w));
    return (mask)vpadalq_s16((int32x4_t)sum, vpaddq_s16(low, vmull_high_s8((int8x16_t)x, (int8x16_t)w)));
#else
    if (dot) return add_products(sum, x, w, NARROW_DOT);
    const shorts ones = 1 + (shorts){0};
    mask products;
    __asm__("vpmaddubsw %3, %2, %1\n\tvpmaddwd %4, %1, %1\n\tvpaddd %1, %0, %0"
            : "+v"(sum), "=&v"(products)
            : "v"(x), "v"(w), "v"(ones));
    return sum;
#endif
}

/* Meanwhile it fetches LINE * inputs bytes from `ahead` on, which the next block needs. */
INLINE void sum_tile(const uint8_t *x, const int8_t *words, int64_t inputs, uintptr_t ahead, mask (*sums)[VECTORS], int dot) {
    mask acc[TILE][VECTORS], w[VECTORS];
    UNROLLED for (int t = 0; t < TILE; t++) UNROLLED for (int k = 0; k < VECTORS; k++) acc[t][k] = (mask){0};
    const uint8_t *end = x + inputs;
    do {
        __builtin_prefetch((const void *)ahead, 0, 2);
        UNROLLED for (int k = 0; k < VECTORS; k++)
            w[k] = (mask) * (const shorts *)(words + k * LANES / LINE * LINE * inputs + k * LANES % LINE * 4);
        UNROLLED for (int t = 0; t < TILE; t++) {
            const mask word = splat_word(x + t * inputs);
            UNROLLED for (int k = 0; k < VECTORS; k++) acc[t][k] = add_bytes(acc[t][k], word, w[k], dot);
        }
        words += 4 * LINE, ahead += 4 * LINE;
    } while ((x += 4) < end);
    UNROLLED for (int t = 0; t < TILE; t++) UNROLLED for (int k = 0; k < VECTORS; k++) sums[t][k] = acc[t][k];
}

SEPARATE UNSCHEDULED void sum_plain(const uint8_t *x, const int8_t *words, int64_t inputs, uintptr_t ahead, mask (*sums)[VECTORS]) {
    sum_tile(x, words, inputs, ahead, sums, 0);
}

SEPARATE UNSCHEDULED void sum_dot(const uint8_t *x, const int8_t *words, int64_t inputs, uintptr_t ahead, mask (*sums)[VECTORS]) {
    sum_tile(x, words, inputs, ahead, sums, 1);
}

/* Turns a token's sums of the block that begins with the output `first` into currents. */
INLINE void write_currents(const token_weights *w, const mask *sums, int64_t first, float unit, float *out) {
    for (int k = 0; k < VECTORS; k++) {
        const int64_t at = first + k * LANES;
        const mask sum = sums[k] - OFFSET * (mask) * (const shorts *)(w->row_sums + at);
        const vec current = __builtin_convertvector(sum, vec) * load_float(w->scale + at) * unit;
        store_float(out + at, unfused(current) + load_float(w->bias + at));
    }
}

static int multiply_counts(const token_weights *w, const uint8_t *counts, const float *units, int64_t tokens, float *out,
                           int dot, int threads) {
    const int64_t inputs = w->inputs, blocks = w->outputs / BLOCK, tiles = (tokens + TILE - 1) / TILE;
    const int64_t chunks = tokens * inputs / CHUNK_BYTES + 1;
    TEAM for (int64_t task; (task = take(&counter)) < chunks * blocks;) {
        const int64_t first = task % blocks * BLOCK, chunk = task / blocks;
        const int8_t *words = w->words + first * inputs;
        for (int64_t tile = chunk * tiles / chunks; tile < (chunk + 1) * tiles / chunks; tile++) {
            const int64_t begin = tile * TILE, rows = minimum(TILE, tokens - begin);
            const uintptr_t ahead = (uintptr_t)words + (BLOCK + tile * LINE % BLOCK) * inputs;
            float *currents = out + begin * w->outputs;
            for (int64_t t = 0; t < rows; t++)
                for (int k = 0; k < BLOCK; k += LINE) __builtin_prefetch(currents + t * w->outputs + first + k, 1, 2);
            mask sums[TILE][VECTORS];
            (dot ? sum_dot : sum_plain)(counts + begin * inputs, words, inputs, ahead, sums);
            for (int64_t t = 0; t < rows; t++) write_currents(w, sums[t], first, units[begin + t], currents + t * w->outputs);
        }
    }
    return failed;
}

/* From x [tokens][inputs] to out [tokens][outputs]. `counts` has room for 8 more tokens, which a last tile may read.
 * `events` gets the number of counts that are not 0. */
int multiply_tokens(const token_weights *w, const float *x, int64_t tokens, uint8_t *counts, float *units, float *out,
                    int64_t *events, int dot, int threads) {
    *events = 0;
    for (int64_t t = 0; t < tokens; t++) *events += encode_token(w, x + t * w->inputs, counts + t * w->inputs, units + t);
    return multiply_counts(w, counts, units, tokens, out, dot && has_dot(), threads);
}
