/* A network of convolutions with integer weights, in one call. Its neurons take one time step, in which they round
 * their current to a number of spikes. Sums of integers are exact, so all instruction sets give the same bits.
 *
 * Maps are channels-last, with a byte for each neuron. Pixels and signed spikes have 16 bits, and currents are floats.
 *
 * A convolution takes one of three ways: `convolve_events` for narrow weights without a dot product, integer_winograd.c
 * for wide 3x3 weights, and `convolve_dense` for the rest. */
#include "integer_step.h"
#include "neuron.h"

enum { CONVOLUTION, MAX_POOL, SUM_POOL, GATHER };
enum { NO_SKIP, SKIP_SPIKES, SKIP_CURRENT };
enum { SHORT_TILE = 4 };
enum { CHUNK = 16 * TILE }; /* pixels whose inputs stay in the cache while all blocks pass */
enum { EVENT_VECTORS = LANES == 16 ? 4 : 8, EVENT_BLOCK = EVENT_VECTORS * BLOCK }; /* the block of the mode NARROW */
enum { MIN_WINOGRAD_SIDE = 8 }; /* smaller maps would not repay the transform of the weights */

typedef struct {
    int64_t events, connections, fired; /* inputs that are not 0; their taps that reach an output; outputs */
} counts;

int integer_block(int mode) { return mode == NARROW ? EVENT_BLOCK : BLOCK; }
int has_integer_dot(void) { return has_dot(); }

/* For each panel of narrow weights, the largest sum of squared inputs whose products fit 16 bits. By Cauchy-Schwarz, the
 * weights of one sign give at most their length times that of the inputs, and no input is negative. */
int find_integer_budgets(const int8_t *weights, int64_t rows, int64_t pairs, int64_t *budgets, int threads) {
    const int64_t panels = (pairs + PANEL - 1) / PANEL;
    TEAM for (int64_t n; (n = take(&counter)) < rows * panels;) {
        int32_t up[2 * EVENT_BLOCK] = {0}, down[2 * EVENT_BLOCK] = {0};
        for (int64_t first = n % panels * PANEL, k = first; k < minimum(first + PANEL, pairs); k++) {
            const int8_t *w = weights + (n / panels * pairs + k) * 2 * EVENT_BLOCK;
            for (int i = 0; i < 2 * EVENT_BLOCK; i++) {
                int16_t rise = w[i] > 0 ? w[i] : 0, fall = w[i] - rise;
                up[i] += (int16_t)(rise * rise), down[i] += (int16_t)(fall * fall);
            }
        }
        int64_t most = 1;
        for (int i = 0; i < 2 * EVENT_BLOCK; i += 2) most = maximum(most, maximum(up[i] + up[i + 1], down[i] + down[i + 1]));
        budgets[n] = (int64_t)INT16_MAX * INT16_MAX / most;
    }
    return failed;
}

INLINE int64_t count_spiking(const uint8_t *x, int64_t size) {
    int64_t count = 0, i = 0;
    for (; i + COUNTED_BYTES <= size; i += COUNTED_BYTES) count += count_nonzero_bytes(x + i);
    for (; i < size; i++) count += x[i] != 0;
    return count;
}

INLINE int64_t count_signed(const uint8_t *x, int64_t size) {
    int64_t count = 0;
    for (int64_t i = 0; i < size; i++) count += ((const int16_t *)x)[i] != 0;
    return count;
}

/* The taps along one axis that connect an input at this place with an output. */
static int64_t count_taps(const step *s, int64_t place, int64_t outputs) {
    int64_t last = minimum((place + s->padding) / s->stride, outputs - 1);
    int64_t first = (maximum(place + s->padding - s->kernel + 1, 0) + s->stride - 1) / s->stride;
    return maximum(last - first + 1, 0);
}

SEPARATE int count_inputs(const step *s, const uint8_t *x, counts *counted) {
    int64_t *taps = scratch(s->w * sizeof(int64_t)), c = s->c;
    if (!taps) return 1;
    for (int64_t column = 0; column < s->w; column++) taps[column] = count_taps(s, column, s->ow);
    for (int64_t row = 0; row < s->n * s->h; row++) {
        int64_t events = 0, connections = 0;
        for (int64_t column = 0, end; column < s->w; column = end) { /* columns with equal taps are counted together */
            for (end = column + 1; end < s->w && taps[end] == taps[column];) end++;
            const int64_t at = (row * s->w + column) * c, size = (end - column) * c;
            const int64_t found = s->takes_pixels ? count_signed(x + 2 * at, size) : count_spiking(x + at, size);
            events += found, connections += found * taps[column];
        }
        counted[row / s->h].events += events;
        counted[row / s->h].connections += connections * count_taps(s, row % s->h, s->oh);
    }
    free(taps);
    return 0;
}

/* Copies whole vectors, so it may read and write more than `count` bytes. */
INLINE void copy_vectors(const uint8_t *x, int64_t count, uint8_t *out, int widens) {
    for (const uint8_t *end = x + count; x < end; x += 2 * LANES, out += 2 * LANES << widens)
        if (widens) *(shorts *)out = widen_bytes(x);
        else memcpy(out, x, 2 * LANES);
}

INLINE int is_one_map(const step *s) { return s->parts->channels == s->c && s->parts->pitch == s->c << s->takes_pixels; }

INLINE void copy_parts(const step *s, const uint8_t *memory, int64_t begin, int64_t pixels, uint8_t *out, int widens) {
    const part first = s->parts[0];
    const uint8_t *x = memory + first.place + begin * first.pitch;
    if (is_one_map(s)) copy_vectors(x, pixels * first.pitch, out, widens);
    else if (first.channels == s->c)
        for (; pixels--; x += first.pitch, out += first.channels << widens) copy_vectors(x, first.channels, out, widens);
    else
        for (int64_t pixel = begin; pixel < begin + pixels; pixel++)
            for (const part *p = s->parts; p < s->parts + MAX_PARTS && p->channels; out += p++->channels << widens)
                copy_vectors(memory + p->place + pixel * p->pitch, p->channels, out, widens);
}

void copy_integer_inputs(const step *s, const uint8_t *memory, int64_t begin, int64_t pixels, uint8_t *out) {
    if (s->is_wide && !s->takes_pixels) copy_parts(s, memory, begin, pixels, out, 1);
    else copy_parts(s, memory, begin, pixels, out, 0);
}

/* Copies the input with a border of zeros, in the width of the weights. */
SEPARATE void pad_input(const step *s, const uint8_t *memory, uint8_t *out) {
    const int64_t bytes = s->c << s->is_wide, side = s->padding * bytes, inside = s->w * bytes;
    const int64_t border = s->padding * (inside + 2 * side);
    for (int64_t image = 0; image < s->n; image++) {
        memset(out, 0, border);
        out += border;
        for (int64_t row = 0; row < s->h; row++, out += inside + 2 * side) {
            memset(out, 0, side);
            copy_integer_inputs(s, memory, (image * s->h + row) * s->w, s->w, out + side);
            memset(out + side + inside, 0, side);
        }
        memset(out, 0, border);
        out += border;
    }
}

/* How a block walks over the input of a pixel. The last word of a row may end in other inputs, with weights of 0. */
typedef struct {
    const uint8_t *weights;
    int64_t rows, row_bytes, words;
    uintptr_t ahead, pace; /* each word fetches `pace` bytes more of the next block, so that it arrives meanwhile */
} window;

INLINE void multiply_tile(const window *v, const uint8_t *const *corners, mask (*sums)[2], int pixels, int vectors,
                          int mode) {
    const uint8_t *x[TILE];
    const mask *w = (const mask *)v->weights;
    const int64_t rows = v->rows, row_bytes = v->row_bytes, bytes = 4 * v->words;
    uintptr_t ahead = v->ahead, pace = v->pace;
    partial acc[TILE][2];
    UNROLLED for (int p = 0; p < pixels; p++) x[p] = corners[p], acc[p][0] = acc[p][1] = (partial){0};
    for (int64_t row = 0, start = 0; row < rows; row++, start += row_bytes) {
        int64_t at = start;
        do {
            mask first = w[0], second = w[1];
            __builtin_prefetch((const void *)(ahead += pace), 0, 2);
            UNROLLED for (int p = 0; p < pixels; p++) {
                mask word = splat_word(x[p] + at);
                acc[p][0] = add_products(acc[p][0], word, first, mode);
                if (vectors == 2) acc[p][1] = add_products(acc[p][1], word, second, mode);
            }
            w += 2;
        } while ((at += 4) < start + bytes);
    }
    UNROLLED for (int p = 0; p < pixels; p++) {
        sums[p][0] = total_of(acc[p][0], mode);
        if (vectors == 2) sums[p][1] = total_of(acc[p][1], mode);
    }
}

typedef void tile_function(const window *, const uint8_t *const *, mask (*)[2]);
#define DEFINE_TILE(NAME, PIXELS, VECTORS, MODE)                                                                 \
    SEPARATE void NAME##_##MODE(const window *v, const uint8_t *const *corners, mask(*sums)[2]) {                \
        multiply_tile(v, corners, sums, PIXELS, VECTORS, MODE);                                                  \
    }
#define DEFINE_TILES(MODE) DEFINE_TILE(full, TILE, 2, MODE) DEFINE_TILE(short, SHORT_TILE, 2, MODE) DEFINE_TILE(half, TILE, 1, MODE)
DEFINE_TILES(WIDE)
DEFINE_TILES(NARROW_DOT)
DEFINE_TILES(WIDE_DOT)
enum { FULL, FEW_PIXELS, HALF_BLOCK };
static tile_function *const TILES[][3] = {[WIDE] = {full_WIDE, short_WIDE, half_WIDE},
                                          [NARROW_DOT] = {full_NARROW_DOT, short_NARROW_DOT, half_NARROW_DOT},
                                          [WIDE_DOT] = {full_WIDE_DOT, short_WIDE_DOT, half_WIDE_DOT}};

/* Below 0.5, adding 0.5 could round up to 1, but only in float32. `store_bytes` of AVX2 turns what is negative into 0. */
INLINE mask round_to_spikes(vec h, float most, int is_half) {
    h = rounded(h, is_half);
#if LANES == 8
    if (is_half) return __builtin_convertvector((vec)_mm256_min_ps(splat(most), h) + 0.5f, mask);
#endif
    return __builtin_convertvector(at_most(h, most) + 0.5f, mask) & (h >= 0.5f);
}

/* Turns the sums of a block's first `channels` into currents, adds the shortcut, and fires. It rounds as the float
 * engines do. `sums` has so many vectors for each pixel from `begin` on. */
INLINE void fire_channels(const step *s, const operands *o, uint8_t *memory, const mask *sums, int vectors, int64_t begin,
                          int64_t pixels, int64_t first, int64_t channels, int64_t skip_kind, int fires, int is_half) {
    vec scale[2 * EVENT_VECTORS], bias[2 * EVENT_VECTORS], factors[2 * EVENT_VECTORS];
    for (int k = 0; k < vectors; k++) {
        const int64_t at = first + k * LANES, left = channels - k * LANES;
        scale[k] = load(o->scale, at, 0, left) * (float)s->unit, bias[k] = load(o->bias, at, 0, left);
        factors[k] = load(o->factors, at, 0, skip_kind == SKIP_SPIKES ? left : 0);
    }
    const int64_t oc = s->oc;
    const float most = (float)s->max_spikes;
    const uint8_t *skip = memory + s->skip;
    uint8_t *out = memory + s->target;
    for (int64_t start = begin * oc + first; pixels--; start += oc, sums += vectors)
        for (int k = 0; k * LANES < channels; k++) {
            const int64_t at = start + k * LANES, left = channels % LANES == 0 ? LANES : channels - k * LANES;
            vec h = unfused(__builtin_convertvector(sums[k], vec) * scale[k]) + bias[k];
            if (skip_kind == SKIP_SPIKES) h += unfused(__builtin_convertvector(load_bytes(skip + at, left), vec) * factors[k]);
            if (skip_kind == SKIP_CURRENT) h += load(skip, at, 0, left);
            if (!fires) store(out, at, 0, left, h);
            else store_bytes(out + at, left, round_to_spikes(h, most, is_half));
        }
}

/* As `fire_channels` for signed spikes, which have no shortcut. */
SEPARATE void fire_signed(const step *s, const operands *o, uint8_t *memory, const mask *sums, int vectors, int64_t begin,
                          int64_t pixels, int64_t first, int64_t channels, int is_half) {
    typedef int16_t spikes __attribute__((vector_size(2 * LANES)));
    const int64_t oc = s->oc;
    const float most = (float)s->max_spikes;
    for (int k = 0; k * LANES < channels; k++) {
        const int64_t at = first + k * LANES, left = minimum(LANES, channels - k * LANES);
        const vec scale = load(o->scale, at, 0, left) * (float)s->unit, bias = load(o->bias, at, 0, left);
        const vec slopes = load(o->factors, at, 0, left);
        int16_t *out = (int16_t *)(memory + s->target) + begin * oc + at;
        for (int64_t p = 0; p < pixels; p++, out += oc) {
            vec h = unfused(__builtin_convertvector(sums[p * vectors + k], vec) * scale) + bias;
            h = blend(h < 0.f, unfused(h * slopes), h);
            const mask sign = h < 0.f, count = round_to_spikes(absolute(h), most, is_half);
            const spikes fired = __builtin_convertvector((count ^ sign) - sign, spikes);
            if (left == LANES) memcpy(out, &fired, sizeof(fired));
            else memcpy(out, &fired, left * sizeof(*out));
        }
    }
}

void fire_integer_block(const step *s, const operands *o, uint8_t *memory, const mask *sums, int vectors, int64_t begin,
                        int64_t pixels, int64_t block, int is_half) {
    const int64_t first = block * vectors * LANES, channels = minimum(vectors * LANES, s->oc - first);
    const int fires = s->max_spikes > 0;
#define FIRE(VECTORS, CHANNELS, SKIP, FIRES, IS_HALF)                                                            \
    fire_channels(s, o, memory, sums, VECTORS, begin, pixels, first, CHANNELS, SKIP, FIRES, IS_HALF)
#define FIRE_IN_FLOAT32(CHANNELS)                                                                                \
    (fires && s->skip_kind == NO_SKIP       ? FIRE(2, CHANNELS, NO_SKIP, 1, 0)                                   \
     : fires && s->skip_kind == SKIP_SPIKES ? FIRE(2, CHANNELS, SKIP_SPIKES, 1, 0)                               \
                                            : FIRE(2, CHANNELS, s->skip_kind, fires, 0))
    if (s->is_signed) fire_signed(s, o, memory, sums, vectors, begin, pixels, first, channels, is_half);
    else if (channels == BLOCK && vectors == 2 && !is_half) FIRE_IN_FLOAT32(BLOCK);
    else if (channels == LANES && vectors == 2 && !is_half) FIRE_IN_FLOAT32(LANES);
    else if (channels < vectors * LANES || !is_half) FIRE(vectors, channels, s->skip_kind, fires, is_half);
    else if (vectors == 2) FIRE(2, BLOCK, s->skip_kind, fires, 1);
    else FIRE(2 * EVENT_VECTORS, EVENT_BLOCK, s->skip_kind, fires, 1);
}

/* Where the window of each pixel from `begin` on starts. A tile that is not full repeats the last one. */
static void find_corners(const step *s, const uint8_t *x, int64_t begin, int64_t pixels, const uint8_t **corners) {
    int64_t h = s->h + 2 * s->padding, w = s->w + 2 * s->padding, bytes = s->c * (s->is_wide ? 2 : 1);
    int64_t column = begin % s->ow, row = begin / s->ow % s->oh, image = begin / s->ow / s->oh;
    for (int64_t p = 0; p < pixels; p++) {
        corners[p] = x + ((image * h + row * s->stride) * w + column * s->stride) * bytes;
        if (++column < s->ow) continue;
        column = 0;
        if (++row == s->oh) row = 0, image++;
    }
    for (int64_t p = pixels; p < CHUNK; p++) corners[p] = corners[pixels - 1];
}

/* Without a padded input `x`, the kernel is 1x1, and each chunk of the input is copied while it is in the cache. */
static int convolve_dense(const step *s, const operands *o, uint8_t *memory, const uint8_t *x, int is_half, int threads) {
    const int64_t bytes = s->c << s->is_wide, words = (s->kernel * bytes + 3) / 4;
    const int64_t all = s->n * s->oh * s->ow, blocks = (s->oc + BLOCK - 1) / BLOCK;
    const int64_t block_bytes = s->kernel * words * 4 * BLOCK, tasks = (all + CHUNK - 1) / CHUNK * blocks;
    TEAM {
        const uint8_t *corners[CHUNK];
        mask sums[CHUNK][2];
        uint8_t *chunk = x ? NULL : scratch(CHUNK * bytes);
        failed |= !x && !chunk;
        for (int64_t p = 0; chunk && p < CHUNK; p++) corners[p] = chunk + p * bytes;
        for (int64_t task, known = -1; !failed && (task = take(&counter)) < tasks;) {
            int64_t block = task % blocks, begin = task / blocks * CHUNK, pixels = minimum(CHUNK, all - begin);
            if (begin != known && x) find_corners(s, x, begin, pixels, corners);
            if (begin != known && !x) copy_integer_inputs(s, memory, begin, pixels, chunk);
            known = begin;
            const uint8_t *weights = o->weights + block * block_bytes;
            window v = {weights, s->kernel, (s->w + 2 * s->padding) * bytes, words,
                        (uintptr_t)weights + block_bytes, (4 * BLOCK * TILE + pixels - 1) / pixels};
            const int is_half_block = s->oc - block * BLOCK <= LANES;
            for (int64_t p = 0; p < pixels; p += TILE, v.ahead += v.pace * s->kernel * words) {
                if (!x && block == blocks - 1) fetch_inputs(s, memory, begin + CHUNK + p, TILE);
                if (s->is_wide && block == 0) fetch_outputs(s, memory, begin + p, TILE);
                const int kind = is_half_block ? HALF_BLOCK : pixels - p <= SHORT_TILE ? FEW_PIXELS : FULL;
                TILES[o->mode][kind](&v, corners + p, sums + p);
            }
            fire_integer_block(s, o, memory, *sums, 2, begin, pixels, block, is_half);
        }
        free(chunk);
    }
    return failed;
}

/* The pairs of a panel of inputs that are not 0, and the sum of their squares. */
typedef struct {
    uint64_t bits;
    int64_t squares;
} spiking_pairs;

INLINE spiking_pairs find_spiking_pairs(const uint8_t *x, int64_t pairs) {
    uint64_t bits = 0;
    int32_t squares = 0;
    for (int k = 0; k < PANEL; k += 16) bits |= find_nonzero_pairs(x + 2 * k) << k;
    for (int64_t i = 0; i < 2 * pairs; i++) squares += (int16_t)x[i] * (int16_t)x[i];
    return (spiking_pairs){bits & ~0ull >> (PANEL - pairs), squares};
}

/* The first of the pairs that stay within the budget. One always fits 16 bits, because inputs are below 128. */
static uint64_t take_within_budget(const uint8_t *x, uint64_t bits, int64_t budget) {
    uint64_t rest = bits;
    for (; rest; rest &= rest - 1) {
        const uint8_t *pair = x + 2 * lowest(rest);
        if ((budget -= pair[0] * pair[0] + pair[1] * pair[1]) < 0 && rest != bits) break;
    }
    return bits ^ rest;
}

INLINE void add_pairs(const uint8_t *x, uint64_t bits, const mask *panel, mask *sums) {
    partial acc[EVENT_VECTORS];
    UNROLLED for (int k = 0; k < EVENT_VECTORS; k++) acc[k] = (partial){0};
    do {
        const mask pair = splat_pair(x + 2 * lowest(bits)), *w = panel + lowest(bits) * EVENT_VECTORS;
        UNROLLED for (int k = 0; k < EVENT_VECTORS; k++) acc[k] = add_products(acc[k], pair, w[k], NARROW);
    } while (bits &= bits - 1);
    UNROLLED for (int k = 0; k < EVENT_VECTORS; k++) add_narrow_sums(sums + 2 * k, acc[k]);
}

/* Adds a panel for all pixels, and meanwhile fetches the rows `wanted` of the `next` one. */
SEPARATE void add_panel(const uint8_t *const *corners, int64_t at, const spiking_pairs *found, int64_t pixels,
                        const mask *panel, int64_t budget, const mask *next, uint64_t wanted, mask *sums) {
    const int64_t pace = (__builtin_popcountll(wanted) + pixels - 1) / pixels;
    for (int64_t p = 0; p < pixels; p++, sums += 2 * EVENT_VECTORS) {
        for (int64_t n = 0; n < pace && wanted; n++, wanted &= wanted - 1)
            for (int k = 0; k < 2 * EVENT_BLOCK; k += 64)
                __builtin_prefetch((const char *)(next + lowest(wanted) * EVENT_VECTORS) + k, 0, 2);
        for (uint64_t bits = found[p].bits, part; bits; bits ^= part) {
            part = found[p].squares <= budget ? bits : take_within_budget(corners[p] + at, bits, budget);
            add_pairs(corners[p] + at, part, panel, sums);
        }
    }
}

/* Skips the pairs of inputs that are 0. A panel's weights stay in the first-level cache while the pixels pass. */
static int convolve_events(const step *s, const operands *o, uint8_t *memory, const uint8_t *x, int is_half, int threads) {
    const int64_t pairs = (s->kernel * s->c + 1) / 2, row_panels = (pairs + PANEL - 1) / PANEL;
    const int64_t panels = s->kernel * row_panels, row_bytes = (s->w + 2 * s->padding) * s->c;
    const int64_t all = s->n * s->oh * s->ow, blocks = (s->oc + EVENT_BLOCK - 1) / EVENT_BLOCK;
    TEAM {
        const uint8_t *corners[CHUNK];
        mask sums[CHUNK][2 * EVENT_VECTORS];
        struct {
            int64_t at, pairs;
            uint64_t wanted; /* by any pixel */
            spiking_pairs found[CHUNK];
        } *inputs = scratch(panels * sizeof(*inputs));
        failed |= !inputs;
        for (int64_t task, known = -1; inputs && (task = take(&counter)) < (all + CHUNK - 1) / CHUNK * blocks;) {
            int64_t block = task % blocks, begin = task / blocks * CHUNK, pixels = minimum(CHUNK, all - begin);
            if (begin != known) find_corners(s, x, begin, pixels, corners);
            for (int64_t n = 0; begin != known && n < panels; n++) {
                const int64_t first = n % row_panels * PANEL, at = n / row_panels * row_bytes + 2 * first;
                inputs[n].at = at, inputs[n].pairs = minimum(PANEL, pairs - first), inputs[n].wanted = 0;
                for (int64_t p = 0; p < pixels; p++) {
                    inputs[n].found[p] = find_spiking_pairs(corners[p] + at, inputs[n].pairs);
                    inputs[n].wanted |= inputs[n].found[p].bits;
                }
            }
            known = begin;
            memset(sums, 0, pixels * sizeof(*sums));
            const mask *panel = (const mask *)o->weights + block * s->kernel * pairs * EVENT_VECTORS, *next;
            for (int64_t n = 0; n < panels; n++, panel = next) {
                next = panel + inputs[n].pairs * EVENT_VECTORS;
                add_panel(corners, inputs[n].at, inputs[n].found, pixels, panel, o->budgets[block * panels + n], next,
                          inputs[(n + 1) % panels].wanted, *sums);
            }
            fire_integer_block(s, o, memory, *sums, 2 * EVENT_VECTORS, begin, pixels, block, is_half);
        }
        free(inputs);
    }
    return failed;
}

static int convolve(const step *s, const operands *o, uint8_t *memory, uint8_t *padded, int is_half, int threads) {
    if (o->suits_winograd && s->stride == 1 && s->padding == 1 && minimum(s->h, s->w) >= MIN_WINOGRAD_SIDE)
        return convolve_integer_squares(s, o, memory, is_half, threads);
    const uint8_t *x = memory + s->parts->place;
    const int needs_copy = s->padding || s->is_wide != s->takes_pixels || !is_one_map(s);
    if (needs_copy && s->is_wide && s->kernel == 1 && s->stride == 1) x = NULL;
    else if (needs_copy) pad_input(s, memory, padded), x = padded;
    return (o->mode == NARROW ? convolve_events : convolve_dense)(s, o, memory, x, is_half, threads);
}

SEPARATE void pool_maxima(const step *s, const uint8_t *restrict x, uint8_t *restrict out) {
    const int64_t c = s->c;
    memset(out, 0, s->n * s->oh * s->ow * c);
    for (int64_t row = 0; row < s->n * s->oh; row++) {
        int64_t top = row % s->oh * s->stride - s->padding, image = row / s->oh;
        for (int64_t left = -s->padding, column = 0; column < s->ow; column++, left += s->stride, out += c)
            for (int64_t y = maximum(top, 0); y < minimum(top + s->kernel, s->h); y++)
                for (int64_t k = maximum(left, 0); k < minimum(left + s->kernel, s->w); k++) {
                    const uint8_t *in = x + ((image * s->h + y) * s->w + k) * c;
                    for (int64_t i = 0; i < c; i++) out[i] = out[i] > in[i] ? out[i] : in[i];
                }
    }
}

/* Windows of 2x2. An odd last row or column counts twice. */
SEPARATE void pool_sums(const step *s, const uint8_t *restrict x, uint8_t *restrict out) {
    const int64_t c = s->c;
    const int shift = s->shift & 3, half = 1 << shift >> 1;
    for (int64_t row = 0; row < s->n * s->oh; row++) {
        const int64_t top = row % s->oh * 2, down = top + 1 < s->h ? s->w * c : 0;
        for (int64_t left = 0; left < s->w; left += 2, out += c) {
            const uint8_t *a = x + ((row / s->oh * s->h + top) * s->w + left) * c, *b = left + 1 < s->w ? a + c : a;
            for (int64_t i = 0; i < c; i++) out[i] = (a[i] + b[i] + a[down + i] + b[down + i] + half) >> shift;
        }
    }
}

static void write_outputs(const step *s, const operands *o, const uint8_t *restrict spikes, int is_half) {
    const int64_t area = s->oh * s->ow, c = s->oc, size = s->n * area * c;
    void *values = o->values;
    for (int64_t at = 0; values && at < size; at += LANES) /* the memory has room for whole vectors */
        store(values, at, is_half, size - at, __builtin_convertvector(load_bytes(spikes + at, LANES), vec));
    for (int64_t pixel = 0; o->sums && pixel < s->n * area; pixel++) {
        float *restrict sums = o->sums + pixel / area * c;
        for (int64_t i = 0; i < c; i++) sums[i] += spikes[pixel * c + i];
    }
}

/* Runs the steps on the maps in `memory`, which has room for a padded input at `padded`. `counted` is [steps][images],
 * or NULL. */
int run_integer_network(const step *steps, const operands *all, int64_t count, uint8_t *memory, int64_t padded,
                        counts *counted, int is_half, int threads) {
    for (int64_t k = 0; k < count; k++) {
        const step *s = steps + k;
        if (s->kind == MAX_POOL) pool_maxima(s, memory + s->source, memory + s->target);
        else if (s->kind == SUM_POOL) pool_sums(s, memory + s->source, memory + s->target);
        else if (s->kind == GATHER && (s->is_needed || counted || all[k].values || all[k].sums))
            copy_integer_inputs(s, memory, 0, s->n * s->h * s->w, memory + s->target);
        else if (s->kind == CONVOLUTION && convolve(s, all + k, memory, memory + padded, is_half, threads)) return 1;
        write_outputs(s, all + k, memory + s->target, is_half);
        if (!counted || s->kind != CONVOLUTION) continue;
        counts *images = counted + k * s->n;
        if (count_inputs(s, memory + s->source, images)) return 1;
        for (int64_t n = 0, size = s->oh * s->ow * s->oc; s->max_spikes && n < s->n; n++) {
            const uint8_t *spikes = memory + s->target + (n * size << s->is_signed);
            images[n].fired = s->is_signed ? count_signed(spikes, size) : count_spiking(spikes, size);
        }
    }
    return 0;
}

INLINE int64_t repeat_products(int64_t times, int mode) {
    partial acc[2 * TILE];
    mask x = {1}, w = {2}, total = {0};
    for (int k = 0; k < 2 * TILE; k++) acc[k] = add_products((partial){0}, x + k, w, mode);
    for (int64_t n = 0; n < times; n++)
        for (int k = 0; k < 2 * TILE; k++) acc[k] = add_products(acc[k], x, w, mode);
    for (int k = 0; k < 2 * TILE; k++) total += total_of(acc[k], mode);
    volatile mask kept = total;
    (void)kept;
    return times * 2 * TILE * 4 * LANES;
}

/* Repeats the products of a tile on registers alone, for the peak of this processor. Returns the multiply-adds. */
int64_t repeat_integer_products(int64_t times) {
    return has_dot() ? repeat_products(times, NARROW_DOT) : repeat_products(times, NARROW);
}
