/* Batch normalisation of a stored current: its statistics before the neurons run, and its gradient after them. */
#include "layer.h"

enum { ROWS = SUMMED_PIXELS, TOGETHER = 16 };

/* Sums of y - y[0], and of its square, over the pixels of each task, by channel: sums[task][2][c]. With y itself, a
 * large mean would leave too few digits for the variance. Sums stay in registers for some pixels at a time. */
int channel_sums(const void *y, int is_half, int64_t pixels, int64_t c, float *sums, int threads) {
    TEAM for (int64_t task; (task = take(&counter)) * ROWS < pixels;) {
        float *sum = sums + task * 2 * c, *square = sum + c;
        int64_t end = (task + 1) * ROWS < pixels ? (task + 1) * ROWS : pixels;
        clear_bytes(sum, 2 * c * sizeof(float));
        for (int64_t start = task * ROWS; start < end; start += TOGETHER)
            for (int64_t i = 0; i < c; i += LANES) {
                int64_t left = c - i;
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
    return failed;
}

/* grad <- a[c] grad + b[c] y + d[c], in place; counts the non-zeros of each pixel. */
int norm_backward(void *grad, const void *y, int is_half, const float *a, const float *b, const float *d,
                  int64_t pixels, int64_t c, int32_t *nonzeros, int threads) {
    TEAM for (int64_t task; (task = take(&counter)) * ROWS < pixels;)
        for (int64_t p = task * ROWS; p < (task + 1) * ROWS && p < pixels; p++) {
            int32_t count = 0;
            for (int64_t i = 0; i < c; i += LANES) {
                int64_t at = p * c + i, left = c - i;
                vec g = load(grad, at, is_half, left) * load(a, i, 0, left) +
                        unfused(load(y, at, is_half, left) * load(b, i, 0, left)) + load(d, i, 0, left);
                store(grad, at, is_half, left, g);
                uint32_t bits = nonzero_bits(load(grad, at, is_half, left));
                count += __builtin_popcount(bits);
            }
            nonzeros[p] = count;
        }
    return failed;
}
