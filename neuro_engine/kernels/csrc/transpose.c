/* Transposes matrices of halves or floats: weights for the synapses, and maps whose channels change their place. */
#include "kernels.h"

typedef uint16_t halves __attribute__((vector_size(16), aligned(2), may_alias));
typedef uint32_t floats __attribute__((vector_size(16), aligned(4), may_alias));

/* Transposes a square of 16 bytes a side. Interleaving the two halves of its rows does so after log2(side) times. */
INLINE void transpose_square(halves *x, int64_t size) {
    const int side = (int)(16 / size);
    for (int round = 1; round < side; round *= 2) {
        halves y[8];
        for (int i = 0; i < side / 2; i++) {
            halves a = x[i], b = x[i + side / 2];
            y[2 * i] = size == 2 ? SHUFFLE(halves, a, b, 0, 8, 1, 9, 2, 10, 3, 11)
                                 : (halves)SHUFFLE(floats, (floats)a, (floats)b, 0, 4, 1, 5);
            y[2 * i + 1] = size == 2 ? SHUFFLE(halves, a, b, 4, 12, 5, 13, 6, 14, 7, 15)
                                     : (halves)SHUFFLE(floats, (floats)a, (floats)b, 2, 6, 3, 7);
        }
        for (int i = 0; i < side; i++) x[i] = y[i];
    }
}

INLINE void transpose_sized(const char *from, const int64_t *from_rows, int64_t rows, int64_t columns, char *to,
                            const int64_t *to_rows, int64_t size) {
#define SOURCE(R, K) (from + ((from_rows ? from_rows[R] : (R) * columns) + (K)) * size)
#define TARGET(R, K) (to + ((to_rows ? to_rows[K] : (K) * rows) + (R)) * size)
    const int64_t side = 16 / size, line = 64 / size, high = rows / side * side, wide = columns / side * side;
    /* Rows may lie far apart and share a place in the cache, so each line of it is used up at once. */
    for (int64_t top = 0; top < high; top += line)
        for (int64_t left = 0; left < wide; left += line)
            for (int64_t r = top; r < minimum(top + line, high); r += side)
                for (int64_t k = left; k < minimum(left + line, wide); k += side) {
                    halves x[8];
                    for (int64_t i = 0; i < side; i++) x[i] = *(const halves *)SOURCE(r + i, k);
                    transpose_square(x, size);
                    for (int64_t i = 0; i < side; i++) *(halves *)TARGET(r, k + i) = x[i];
                }
    for (int64_t k = 0; k < columns; k++)
        for (int64_t r = k < wide ? high : 0; r < rows; r++) memcpy(TARGET(r, k), SOURCE(r, k), size);
}

/* Faster for two rows, such as the polarities of an event camera. */
static void interleave(const half *restrict from, int64_t columns, half *restrict to) {
    for (int64_t k = 0; k < columns; k++) to[2 * k] = from[k], to[2 * k + 1] = from[columns + k];
}

/* to [columns][rows] = from [rows][columns], with elements of `size` bytes. One of the two may have its rows anywhere:
 * `from_rows` or `to_rows` are then the elements at which they begin. */
void transpose(const void *from, const int64_t *from_rows, int64_t rows, int64_t columns, void *to,
               const int64_t *to_rows, int64_t size) {
    if (size == sizeof(half) && rows == 2 && !from_rows && !to_rows) interleave(from, columns, to);
    else if (size == sizeof(half) && to_rows) transpose_sized(from, NULL, rows, columns, to, to_rows, sizeof(half));
    else if (size == sizeof(half)) transpose_sized(from, from_rows, rows, columns, to, NULL, sizeof(half));
    else transpose_sized(from, from_rows, rows, columns, to, to_rows, sizeof(float));
}

/* x [n][rows][columns] -> out [n][columns][rows]. */
int transpose_maps(const void *x, void *out, int is_half, int64_t n, int64_t rows, int64_t columns, int threads) {
    int64_t size = is_half ? sizeof(half) : sizeof(float), bytes = rows * columns * size;
    TEAM for (int64_t i; (i = take(&counter)) < n;)
        transpose((const char *)x + i * bytes, NULL, rows, columns, (char *)out + i * bytes, NULL, size);
    return failed;
}
