/* Batch normalisation of a stored current: its statistics before the neurons run, and its gradient after them. */
#include "layer.h"

enum { ROWS = SUMMED_PIXELS, TOGETHER = 16 };

/* `channel_sums` for the pixels begin..end. With `whole`, the channels fill their registers. */
INLINE void sum_pixels(const void *y, int is_half, int whole, int64_t begin, int64_t end, int64_t c, float *sum) {
    float *square = sum + c;
    for (int64_t start = begin; start < end; start += TOGETHER)
        for (int64_t i = 0; i < c; i += LANES) {
            int64_t left = whole ? LANES : c - i;
            vec first = load(y, i, is_half, left), s = load(sum, i, 0, left), q = load(square, i, 0, left);
            for (int64_t p = start; p < start + TOGETHER && p < end; p++) {
                vec v = load(y, p * c + i, is_half, left) - first;
                s += v;
                q += v * v;
            }
            store(sum, i, 0, left, s);
            store(square, i, 0, left, q);
        }
}

/* Sums of y - y[0], and of its square, over the pixels of each task, by channel: sums[task][2][c]. With y itself, a
 * large mean would leave too few digits for the variance. Sums stay in registers for some pixels at a time. */
int channel_sums(const void *y, int is_half, int64_t pixels, int64_t c, float *sums, int threads) {
    TEAM for (int64_t task; (task = take(&counter)) * ROWS < pixels;) {
        float *sum = sums + task * 2 * c;
        const int64_t begin = task * ROWS, end = minimum(begin + ROWS, pixels);
        clear_bytes(sum, 2 * c * sizeof(float));
        if (is_half && c % LANES == 0) sum_pixels(y, 1, 1, begin, end, c, sum); /* faster for the common case */
        else sum_pixels(y, is_half, 0, begin, end, c, sum);
    }
    return failed;
}

/* `norm_backward` for the pixels begin..end. */
INLINE void correct_pixels(void *grad, const void *y, int is_half, int whole, const float *a, const float *b,
                           const float *d, int64_t begin, int64_t end, int64_t c, int32_t *nonzeros) {
    for (int64_t p = begin; p < end; p++) {
        int32_t count = 0;
        for (int64_t i = 0; i < c; i += LANES) {
            int64_t at = p * c + i, left = whole ? LANES : c - i;
            vec g = load(grad, at, is_half, left) * load(a, i, 0, left) +
                    unfused(load(y, at, is_half, left) * load(b, i, 0, left)) + load(d, i, 0, left);
            count += __builtin_popcount(nonzero_bits(store_rounded(grad, at, is_half, left, g)));
        }
        nonzeros[p] = count;
    }
}

/* grad <- a[c] grad + b[c] y + d[c], in place; counts the non-zeros of each pixel. */
int norm_backward(void *grad, const void *y, int is_half, const float *a, const float *b, const float *d,
                  int64_t pixels, int64_t c, int32_t *nonzeros, int threads) {
    TEAM for (int64_t begin; (begin = take(&counter) * ROWS) < pixels;) {
        const int64_t end = minimum(begin + ROWS, pixels);
        if (is_half && c % LANES == 0) correct_pixels(grad, y, 1, 1, a, b, d, begin, end, c, nonzeros); /* faster */
        else correct_pixels(grad, y, is_half, 0, a, b, d, begin, end, c, nonzeros);
    }
    return failed;
}
