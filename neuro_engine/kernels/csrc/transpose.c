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

/* A register of x86 holds several squares, one below the other. Its shuffles stay within 16 bytes. */
#if LANES == 16
typedef __m512i stack;
#define INTERLEAVE(HALF, BITS) _mm512_unpack##HALF##_epi##BITS
INLINE stack load_stack(const char *const *x) {
    stack rows = _mm512_castsi128_si512(_mm_loadu_si128((const __m128i *)x[0]));
    rows = _mm512_inserti32x4(rows, _mm_loadu_si128((const __m128i *)x[1]), 1);
    rows = _mm512_inserti32x4(rows, _mm_loadu_si128((const __m128i *)x[2]), 2);
    return _mm512_inserti32x4(rows, _mm_loadu_si128((const __m128i *)x[3]), 3);
}
#elif LANES == 8
typedef __m256i stack;
#define INTERLEAVE(HALF, BITS) _mm256_unpack##HALF##_epi##BITS
INLINE stack load_stack(const char *const *x) { return _mm256_loadu2_m128i((const __m128i *)x[1], (const __m128i *)x[0]); }
#else
typedef halves stack;
INLINE stack load_stack(const char *const *x) { return *(const halves *)x[0]; }
#endif
enum { SQUARES = sizeof(stack) / 16 };

/* `transpose_square` for each square of a stack. */
INLINE void transpose_stack(stack *x, int64_t size) {
#ifdef INTERLEAVE
    const int side = (int)(16 / size);
    for (int round = 1; round < side; round *= 2) {
        stack y[8];
        for (int i = 0; i < side / 2; i++) {
            stack a = x[i], b = x[i + side / 2];
            y[2 * i] = size == 2 ? INTERLEAVE(lo, 16)(a, b) : INTERLEAVE(lo, 32)(a, b);
            y[2 * i + 1] = size == 2 ? INTERLEAVE(hi, 16)(a, b) : INTERLEAVE(hi, 32)(a, b);
        }
        for (int i = 0; i < side; i++) x[i] = y[i];
    }
#else
    transpose_square(x, size);
#endif
}

INLINE void transpose_sized(const char *from, const int64_t *from_rows, int64_t rows, int64_t columns, char *to,
                            const int64_t *to_rows, int64_t size) {
#define SOURCE(R, K) (from + ((from_rows ? from_rows[R] : (R) * columns) + (K)) * size)
#define TARGET(R, K) (to + ((to_rows ? to_rows[K] : (K) * rows) + (R)) * size)
    const int64_t side = 16 / size, line = 64 / size, high = minimum(rows, columns) < side ? 0 : rows;
    /* Rows may lie far apart and share a place in the cache, so each line of it is used up at once. */
    for (int64_t top = 0; top < high; top += line)
        for (int64_t left = 0; left < columns; left += line) {
            const int64_t bottom = minimum(top + line, high), right = minimum(left + line, columns);
            int64_t r = top;
            for (; r + SQUARES * side <= bottom; r += SQUARES * side)
                for (int64_t next = left; next < right; next += side) {
                    const int64_t k = minimum(next, columns - side); /* the last square may overlap the one before */
                    stack x[8];
                    UNROLLED for (int64_t i = 0; i < side; i++) {
                        const char *squares[SQUARES];
                        UNROLLED for (int q = 0; q < SQUARES; q++) squares[q] = SOURCE(r + q * side + i, k);
                        x[i] = load_stack(squares);
                    }
                    transpose_stack(x, size);
                    UNROLLED for (int64_t i = 0; i < side; i++) memcpy(TARGET(r, k + i), x + i, sizeof(stack));
                }
            for (; r < bottom; r += side)
                for (int64_t next = left; next < right; next += side) {
                    const int64_t first = minimum(r, rows - side), k = minimum(next, columns - side);
                    halves x[8];
                    for (int64_t i = 0; i < side; i++) x[i] = *(const halves *)SOURCE(first + i, k);
                    transpose_square(x, size);
                    for (int64_t i = 0; i < side; i++) *(halves *)TARGET(first, k + i) = x[i];
                }
        }
    for (int64_t k = 0; !high && k < columns; k++) /* smaller than a square */
        for (int64_t r = 0; r < rows; r++) memcpy(TARGET(r, k), SOURCE(r, k), size);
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
