/* Helpers of the engines: packing spikes to bits, pooling, counting operations. */
#include "kernels.h"

enum { ROWS = 1024 }; /* pixels of a task */

/* Packs pixels begin..end. Returns whether a value is neither 0 nor 1. */
INLINE int pack_pixels(const void *x, int is_half, int whole, int64_t begin, int64_t end, int64_t c, uint64_t *bits,
                       int32_t *counts) {
    mask other = {0};
    uint64_t *out = bits + begin * words(c);
    for (int64_t p = begin; p < end; p++) {
        int32_t count = 0;
        for (int64_t first = 0; first < c; first += 64) {
            uint64_t word = 0;
            for (int64_t i = first; i < first + 64 && i < c; i += LANES) {
                vec v = load(x, p * c + i, is_half, whole ? LANES : (end - p) * c - i);
                word |= (uint64_t)nonzero_bits(v) << (i - first);
                other |= v * (v - 1.f) != splat(0.f);
            }
            if (!whole && c - first < 64) word &= (1ull << (c - first)) - 1; /* the rest is of the next pixel */
            *out++ = word;
            count += __builtin_popcountll(word);
        }
        counts[p] = count;
    }
    return any(other);
}

/* The same for fewer channels than lanes: a register holds several pixels. */
INLINE int pack_few(const void *x, int is_half, int64_t begin, int64_t end, int64_t c, uint64_t *bits,
                    int32_t *counts) {
    mask other = {0};
    for (int64_t p = begin, together = LANES / c; p < end;) {
        vec v = load(x, p * c, is_half, (end - p) * c);
        uint32_t set = nonzero_bits(v);
        other |= v * (v - 1.f) != splat(0.f);
        for (int64_t stop = minimum(p + together, end); p < stop; p++, set >>= c)
            counts[p] = __builtin_popcountll(bits[p] = set & ((1u << c) - 1));
    }
    return any(other);
}

/* The same for halves with one or two channels, as of a grey camera or an event camera. The compiler vectorises it. */
INLINE int pack_halves(const half *restrict x, int64_t begin, int64_t end, int64_t c, uint64_t *restrict bits,
                       int32_t *restrict counts) {
    const half one = 0x3c00, magnitude = 0x7fff;
    int other = 0;
    for (int64_t p = begin; p < end; p++) {
        int32_t word = 0, count = 0;
        for (int i = 0; i < c; i++) {
            const int is_event = (x[p * c + i] & magnitude) != 0;
            word |= is_event << i, count += is_event;
            other |= is_event & (x[p * c + i] != one);
        }
        bits[p] = (uint64_t)word, counts[p] = count;
    }
    return other;
}

/* `pack_pixels` in the fastest way. */
int pack_range(const void *x, int is_half, int64_t begin, int64_t end, int64_t c, uint64_t *bits, int32_t *counts) {
    if (is_half && c == 1) return pack_halves(x, begin, end, 1, bits, counts);
    if (is_half && c == 2) return pack_halves(x, begin, end, 2, bits, counts);
    if (c && c < LANES) return pack_few(x, is_half, begin, end, c, bits, counts);
    if (is_half && c % LANES == 0) return pack_pixels(x, 1, 1, begin, end, c, bits, counts);
    if (is_half) return pack_pixels(x, 1, 0, begin, end, c, bits, counts);
    return pack_pixels(x, 0, 0, begin, end, c, bits, counts);
}

/* x [pixels][c] -> bits [pixels][words(c)], counts[pixels] of the non-zeros; *graded is set where a value is neither 0
 * nor 1. */
int pack(const void *x, int is_half, int64_t pixels, int64_t c, uint64_t *bits, int32_t *counts, int32_t *graded,
         int threads) {
    threads = choose_team(threads, pixels > ROWS, pixels * c);
    TEAM {
        int other = 0;
        for (int64_t task; (task = take(&counter)) * ROWS < pixels;) {
            int64_t begin = task * ROWS, end = begin + ROWS < pixels ? begin + ROWS : pixels;
            other |= pack_range(x, is_half, begin, end, c, bits, counts);
        }
        if (other) __atomic_store_n(graded, 1, __ATOMIC_RELAXED);
    }
    return failed;
}

/* bits -> [pixels][c] of 0.0 and 1.0 */
int unpack(const uint64_t *bits, int64_t pixels, int64_t c, void *x, int is_half, int threads) {
    mask lanes;
    for (int lane = 0; lane < LANES; lane++) lanes[lane] = 1 << lane;
    TEAM for (int64_t task; (task = take(&counter)) * ROWS < pixels;)
        for (int64_t p = task * ROWS; p < (task + 1) * ROWS && p < pixels; p++)
            for (int64_t i = 0; i < c; i += LANES) {
                int32_t set = (int32_t)(bits[p * words(c) + i / 64] >> i % 64);
                store_ones(x, p * c + i, is_half, c - i, (lanes & set) != 0);
            }
    return failed;
}

/* out[i] = the sum over k < terms of x[i + k distance], for i < count. */
INLINE void add_shifted(const int32_t *restrict x, int64_t terms, int64_t distance, int64_t count, int32_t *restrict out) {
    for (int64_t i = 0; i < count; i++) out[i] = x[i];
    for (int64_t k = 1; k < terms; k++)
        for (int64_t i = 0; i < count; i++) out[i] += x[i + k * distance];
}

/* ops[image] = sum over connected pixels of count[source] x grad[target]. Pixel i of a convolution's output is connected
 * with pixels i * stride + tap - padding of its input; where transposed, the input is the target. */
int count_pairs(const geometry *g, const int32_t *count, const int32_t *grad, int64_t *ops, int threads) {
    const int32_t *inputs = g->transposed ? grad : count, *outputs = g->transposed ? count : grad;
    int64_t h = g->transposed ? g->oh : g->h, w = g->transposed ? g->ow : g->w;
    int64_t oh = g->transposed ? g->h : g->oh, ow = g->transposed ? g->w : g->ow;
    const int64_t kh = g->kh, kw = g->kw, stride = g->stride, left = g->padding, top = left + g->more_above;
    const int64_t line = maximum((ow - 1) * stride + kw, left + w), lines = (oh - 1) * stride + kh;
    const int64_t corners = (oh - 1) * stride * line + (ow - 1) * stride + 1; /* up to that of the last window */
    if (minimum(minimum(oh, ow), minimum(kh, kw)) < 1) {
        clear_bytes(ops, g->n * sizeof(int64_t));
        return 0;
    }
    TEAM { /* An image with its borders is one long row, because its own rows may be shorter than a register. */
        int32_t *framed = calloc(3 * lines * line, sizeof(int32_t));
        failed = !framed;
        for (int64_t image; !failed && (image = take(&counter)) < g->n;) {
            int32_t *columns = framed + lines * line, *windows = columns + lines * line;
            for (int64_t y = maximum(0, -top); y < minimum(h, lines - top); y++)
                copy_bytes(framed + (top + y) * line + left, inputs + (image * h + y) * w, w * sizeof(int32_t));
            add_shifted(framed, kh, line, corners + kw - 1, columns);
            add_shifted(columns, kw, 1, corners, windows);
            const int32_t *output = outputs + image * oh * ow, *seen = windows;
            int64_t total = 0;
            for (int64_t y = 0; y < oh; y++, output += ow, seen += stride * line)
                if (stride == 1) /* faster for the common case */
                    for (int64_t x = 0; x < ow; x++) total += (int64_t)output[x] * seen[x];
                else
                    for (int64_t x = 0; x < ow; x++) total += (int64_t)output[x] * seen[x * stride];
            ops[image] = total;
        }
        free(framed);
    }
    return failed;
}

/* `count_pairs` of a depthwise convolution, from the bits of its input and of its gradient. */
int count_depthwise_pairs(const geometry *g, const uint64_t *x, const uint64_t *grad, int64_t *ops, int threads) {
    const int64_t wide = words(g->c), area = g->oh * g->ow;
    events e;
    const int open = events_open(&e, g, BITS, x, threads);
    TEAM for (int64_t image; open && (image = take(&counter)) < g->n;) {
        const uint64_t *inputs = x + image * g->h * g->w * wide, *outputs = grad + image * area * wide;
        const int32_t *met = e.meetings;
        int64_t total = 0;
        for (int64_t tap = 0; tap < g->kh * g->kw; tap++)
            for (int64_t p = 0; p < area; p++, met++)
                for (int64_t word = 0; *met >= 0 && word < wide; word++)
                    total += __builtin_popcountll(inputs[*met * wide + word] & outputs[p * wide + word]);
        ops[image] = total;
    }
    events_close(&e);
    return failed || !open;
}

/* counts [steps][rows][w] -> by step, their sum, and the sum of each times by_row[its row] times by_column[its column].
 * The rows are those of images of h rows. */
int tally(const int32_t *counts, int64_t steps, int64_t rows, int64_t h, int64_t w, const int32_t *by_row,
          const int32_t *by_column, int64_t *events, int64_t *ops) {
    for (int64_t step = 0; step < steps; step++) {
        events[step] = ops[step] = 0;
        for (int64_t row = 0, y = 0; row < rows; row++, counts += w) {
            int64_t sum = 0, weighed = 0;
            for (int64_t x = 0; x < w; x++) {
                sum += counts[x];
                weighed += (int64_t)counts[x] * by_column[x];
            }
            events[step] += sum;
            ops[step] += weighed * by_row[y];
            if (++y == h) y = 0; /* a division would take longer than a short row */
        }
    }
    return 0;
}

/* One row of windows: x and `to` begin at its first element. With `whole`, the channels fill their registers. */
INLINE void pool_row(const void *x, int is_half, int whole, int64_t first, int64_t w, int64_t c, int64_t kh,
                     int64_t kw, int64_t ow, void *out, uint8_t *from, int64_t to) {
    for (int64_t ox = 0; ox < ow; ox++, to += c)
        for (int64_t i = 0; i < c; i += LANES) {
            int64_t left = whole ? LANES : c - i, corner = first + ox * kw * c + i;
            vec best = load(x, corner, is_half, left);
            mask winner = {0};
            for (int32_t j = 1; j < kh * kw; j++) {
                vec v = load(x, corner + (j / kw * w + j % kw) * c, is_half, left);
                mask better = v > best;
                best = blend(better, v, best);
                winner = (better & ((mask){0} + j)) | (~better & winner);
            }
            store(out, to + i, is_half, left, best);
            store_bytes(from + to + i, left, winner);
        }
}

/* Max-pooling over kh x kw windows, [n][h][w][c] -> [n][h/kh][w/kw][c]; `from` keeps which of the window won (the first). */
int pool_forward(const void *x, int is_half, int64_t n, int64_t h, int64_t w, int64_t c, int64_t kh, int64_t kw,
                 void *out, uint8_t *from, int threads) {
    int64_t oh = h / kh, ow = w / kw;
    TEAM for (int64_t task; (task = take(&counter)) < n * oh;) {
        int64_t first = (task / oh * h + task % oh * kh) * w * c, to = task * ow * c;
        if (is_half && kh == 2 && kw == 2 && c % LANES == 0) pool_row(x, 1, 1, first, w, c, 2, 2, ow, out, from, to); /* faster */
        else if (kh == 2 && kw == 2) pool_row(x, is_half, 0, first, w, c, 2, 2, ow, out, from, to);
        else pool_row(x, is_half, 0, first, w, c, kh, kw, ow, out, from, to);
    }
    return failed;
}

/* One row of windows: each gradient goes to the pixel that won, the others get 0. With explicit vectors, because GCC 12
 * makes wrong code for AVX-512 of a plain loop over 32 channels or more. */
INLINE void unpool_row(const void *grad, const uint8_t *from, int is_half, int whole, int64_t at, int64_t w, int64_t c,
                       int64_t kh, int64_t kw, int64_t ow, void *out, int64_t first) {
    for (int64_t ox = 0; ox < ow; ox++, at += c)
        for (int64_t i = 0; i < c; i += LANES) {
            int64_t left = whole ? LANES : c - i, corner = first + ox * kw * c + i;
            vec g = load(grad, at + i, is_half, left);
            mask winner = load_bytes(from + at + i, left);
            for (int32_t j = 0; j < kh * kw; j++)
                store(out, corner + (j / kw * w + j % kw) * c, is_half, left, blend(winner == j, g, splat(0.f)));
        }
}

int pool_backward(const void *grad, const uint8_t *from, int is_half, int64_t n, int64_t h, int64_t w, int64_t c,
                  int64_t kh, int64_t kw, void *out, int threads) {
    int64_t oh = h / kh, ow = w / kw, size = is_half ? sizeof(half) : sizeof(float), rows = (h + kh - 1) / kh;
    TEAM for (int64_t task; (task = take(&counter)) < n * rows;) {
        int64_t image = task / rows, y = task % rows;
        int64_t first = (image * h + y * kh) * w * c, at = (image * oh + y) * ow * c;
        int64_t high = minimum(h - y * kh, kh);
        if (y == oh || ow * kw < w) clear_bytes((char *)out + first * size, high * w * c * size); /* not in a window */
        if (y == oh) continue;
        if (is_half && kh == 2 && kw == 2 && c % LANES == 0) unpool_row(grad, from, 1, 1, at, w, c, 2, 2, ow, out, first); /* faster */
        else if (kh == 2 && kw == 2) unpool_row(grad, from, is_half, 0, at, w, c, 2, 2, ow, out, first);
        else unpool_row(grad, from, is_half, 0, at, w, c, kh, kw, ow, out, first);
    }
    return failed;
}

/* Floats rounded to binary16 and back, to nearest even; with a seed, up or down with the probability of the remainder.
 * The noise of an element depends on the seed and its index alone. */
int round_half(const float *x, int64_t count, uint32_t seed, float *out, int threads) {
    enum { ROWS = 1 << 14 };
    TEAM for (int64_t task; (task = take(&counter)) * ROWS < count;)
        for (int64_t i = task * ROWS; i < (task + 1) * ROWS && i < count; i += LANES) {
            vec v = load(x, i, 0, count - i);
            half stored[LANES];
            store_half(stored, seed ? dither(v, (uint32_t)i, seed) : v);
            store(out, i, 0, count - i, load_half(stored));
        }
    return failed;
}

/* Floats [batch][steps][size] -> binary16 [steps][batch][size], rounded to nearest even. */
int round_sequences(const float *x, int64_t batch, int64_t steps, int64_t size, half *out, int threads) {
    TEAM for (int64_t b; (b = take(&counter)) < batch;)
        for (int64_t t = 0; t < steps; t++)
            for (int64_t i = 0; i < size; i += LANES)
                store(out, (t * batch + b) * size + i, 1, size - i, load(x, (b * steps + t) * size + i, 0, size - i));
    return failed;
}

/* Lanes that binary16 makes neither 1 nor nearly 0. The limits match `count_planes` in reference.py. */
INLINE mask is_graded(vec v) { return ~((absolute(v) < 1e-6f) | ((v >= 1.f - 0x1p-12f) & (v <= 1.f + 0x1p-11f))); }

/* x [maps][c][area] -> counts [maps][area] of the values whose magnitude is not at most `zero`. Returns whether a value
 * is graded. */
INLINE int count_tensor(const float *x, int64_t maps, int64_t c, int64_t area, float zero, int32_t *counts) {
    mask graded = {0};
    for (int64_t map = 0; map < maps; map++, x += c * area, counts += area) {
        if (area == 1) {
            int32_t count = 0;
            for (int64_t i = 0; i < c; i += LANES) {
                vec v = load(x, i, 0, c - i);
                count += __builtin_popcount(set_bits(~(absolute(v) <= zero)));
                graded |= is_graded(v);
            }
            *counts = count;
            continue;
        }
        for (int64_t p = 0; p < area; p += LANES) {
            mask sums = {0};
            for (int64_t channel = 0; channel < c; channel++) {
                vec v = load(x, channel * area + p, 0, area - p);
                sums -= ~(absolute(v) <= zero); /* a lane that is set is -1 */
                graded |= is_graded(v);
            }
            memcpy(counts + p, &sums, minimum(LANES, area - p) * sizeof(int32_t));
        }
    }
    return any(graded);
}

/* The same for several tensors: counts [tensors][maps][area], graded [tensors]. */
int count_planes(const float *const *x, int64_t tensors, int64_t maps, int64_t c, int64_t area, float zero,
                 int32_t *counts, int32_t *graded, int threads) {
    TEAM for (int64_t i; (i = take(&counter)) < tensors;)
        graded[i] = count_tensor(x[i], maps, c, area, zero, counts + i * maps * area);
    return failed;
}
