/* A register of floats, with the compiler's vector extension: one source for AVX-512, AVX2 and NEON. Kernels vectorise
 * over channels and never over a sum, so that all of them give the same bits. */
#ifndef NEURO_ENGINE_SIMD_H
#define NEURO_ENGINE_SIMD_H

#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#ifdef _OPENMP
#include <omp.h>
#endif

#if defined(__AVX512F__)
#include <immintrin.h>
#define LANES 16
#elif defined(__AVX2__) && defined(__F16C__)
#include <immintrin.h>
#define LANES 8
#elif defined(__aarch64__)
#include <arm_neon.h>
#define LANES 4
#else
#error "expected AVX-512, AVX2 with F16C, or aarch64"
#endif

#define INLINE static inline __attribute__((always_inline))
#define SEPARATE static __attribute__((noinline)) /* an inner loop that needs all registers */
#define UNROLLED _Pragma("GCC unroll 9")          /* a loop over sums that must stay in registers */

/* For a tile that fills ARM's registers. GCC would move all its loads to the start, and spill sums. The loops over events
 * gain by that order, so this is no option of the whole build. */
#if defined(__aarch64__) && !defined(__clang__)
#define UNSCHEDULED __attribute__((optimize("no-schedule-insns")))
#else
#define UNSCHEDULED
#endif

typedef float vec __attribute__((vector_size(4 * LANES)));
typedef int32_t mask __attribute__((vector_size(4 * LANES)));
typedef vec unaligned_vec __attribute__((aligned(4)));
typedef uint16_t half; /* IEEE binary16, as bits */

INLINE int64_t minimum(int64_t a, int64_t b) { return a < b ? a : b; }
INLINE int64_t maximum(int64_t a, int64_t b) { return a > b ? a : b; }

INLINE vec splat(float x) { return x - (vec){0}; } /* as x + 0 would lose the sign of -0 */
INLINE vec load_float(const float *p) { return *(const unaligned_vec *)p; }
INLINE void store_float(float *p, vec x) { *(unaligned_vec *)p = x; }
INLINE vec blend(mask m, vec a, vec b) { return (vec)((m & (mask)a) | (~m & (mask)b)); }
INLINE vec absolute(vec x) { return (vec)((mask)x & 0x7fffffff); }
INLINE vec positive(vec x) { return blend(x > 0.f, x, splat(0.f)); }
INLINE vec at_most(vec x, float limit) { return blend(x < limit, x, splat(limit)); }

/* The maximum of numbers that are not NaN. */
INLINE vec larger(vec a, vec b) {
#if LANES == 8
    return (vec)_mm256_max_ps((__m256)a, (__m256)b);
#else
    return blend(a > b, a, b);
#endif
}

/* A product that is rounded: the compiler cannot fuse it with a sum. A sum of two products needs it for one of them,
 * or the compiler's choice would decide the bits. */
INLINE vec unfused(vec x) {
#if defined(__aarch64__)
    __asm__("" : "+w"(x));
#else
    __asm__("" : "+v"(x));
#endif
    return x;
}

INLINE vec load_half(const half *p) {
#if LANES == 16
    return (vec)_mm512_cvtph_ps(_mm256_loadu_si256((const __m256i *)p));
#elif LANES == 8
    return (vec)_mm256_cvtph_ps(_mm_loadu_si128((const __m128i *)p));
#else
    return (vec)vcvt_f32_f16(vreinterpret_f16_u16(vld1_u16(p)));
#endif
}

/* One value in all lanes. */
INLINE vec splat_half(const half *p) {
#if LANES == 16
    return (vec)_mm512_cvtph_ps(_mm256_set1_epi16((short)*p));
#elif LANES == 8
    return (vec)_mm256_cvtph_ps(_mm_set1_epi16((short)*p));
#else
    return (vec)vcvt_f32_f16(vreinterpret_f16_u16(vld1_dup_u16(p)));
#endif
}

/* Rounds to nearest even. */
INLINE void store_half(half *p, vec x) {
#if LANES == 16
    _mm256_storeu_si256((__m256i *)p, _mm512_cvtps_ph((__m512)x, _MM_FROUND_TO_NEAREST_INT));
#elif LANES == 8
    _mm_storeu_si128((__m128i *)p, _mm256_cvtps_ph((__m256)x, _MM_FROUND_TO_NEAREST_INT));
#else
    vst1_u16(p, vreinterpret_u16_f16(vcvt_f16_f32((float32x4_t)x)));
#endif
}

/* Binary32 with the 13 bits below binary16 added to by noise and cut off: rounds up with the probability of the
 * remainder, down to binary16's least normal number; below, 13 bits are too few and the result is rounded to nearest.
 * The noise is a hash (Mueller's) of seed and index. */
INLINE vec dither(vec x, uint32_t index, uint32_t seed) {
    typedef uint32_t bits __attribute__((vector_size(4 * LANES)));
    bits h;
    for (int k = 0; k < LANES; k++) h[k] = index + (uint32_t)k;
    h = (h ^ seed) * 0x45d9f3bu;
    h = (h ^ (h >> 16)) * 0x45d9f3bu;
    h = h ^ (h >> 16);
    bits u = (bits)x;
    return (vec)((u + (h & 0x1fff)) & ~0x1fffu);
}

/* One bit for each lane that is not 0 (-0 is 0). */
INLINE uint32_t nonzero_bits(vec x) {
#if LANES == 16
    return _mm512_cmp_ps_mask((__m512)x, _mm512_setzero_ps(), _CMP_NEQ_UQ);
#elif LANES == 8
    return (uint32_t)_mm256_movemask_ps(_mm256_cmp_ps((__m256)x, _mm256_setzero_ps(), _CMP_NEQ_UQ));
#else
    static const uint32_t weight[4] = {1, 2, 4, 8};
    return vaddvq_u32(vandq_u32((uint32x4_t)(x != splat(0.f)), vld1q_u32(weight)));
#endif
}

/* One bit for each lane that is set. */
INLINE uint32_t set_bits(mask m) {
#if LANES == 16
    return _mm512_movepi32_mask((__m512i)m);
#elif LANES == 8
    return (uint32_t)_mm256_movemask_ps((__m256)m);
#else
    const mask lane_bits = {1, 2, 4, 8};
    return vaddvq_u32((uint32x4_t)(m & lane_bits));
#endif
}

INLINE int any(mask m) { return set_bits(m) != 0; }

/* One bit for each lane that is at least `limit`. */
INLINE uint32_t reaching_bits(vec x, float limit) {
#if LANES == 16
    return _mm512_cmp_ps_mask((__m512)x, _mm512_set1_ps(limit), _CMP_GE_OQ);
#else
    return set_bits(x >= limit);
#endif
}

/* The lanes of x whose bits are set, and 0 in the others. Bits beyond the lanes are ignored. */
INLINE vec select_lanes(uint32_t bits, vec x) {
#if LANES == 16
    return (vec)_mm512_maskz_mov_ps((__mmask16)bits, (__m512)x);
#else
    mask lane_bits;
    for (int lane = 0; lane < LANES; lane++) lane_bits[lane] = 1 << lane;
    return (vec)((mask)x & ((lane_bits & (int32_t)bits) == lane_bits));
#endif
}

/* 0 in the lanes where x is at least `limit`, and y in the others. */
INLINE vec unless_reaching(vec x, float limit, vec y) {
#if LANES == 16
    return (vec)_mm512_maskz_mov_ps(_mm512_cmp_ps_mask((__m512)x, _mm512_set1_ps(limit), _CMP_NGE_UQ), (__m512)y);
#else
    return blend(x >= limit, splat(0.f), y);
#endif
}

#if LANES == 16
INLINE __mmask16 mask_lanes(int64_t n) { return (__mmask16)((1u << minimum(n, LANES)) - 1); }
#endif

/* `load` for 0 < n < LANES. */
INLINE vec load_part(const void *p, int64_t at, int is_half, int64_t n) {
#if LANES == 16
    if (is_half) return (vec)_mm512_cvtph_ps(_mm256_maskz_loadu_epi16(mask_lanes(n), (const half *)p + at));
    return (vec)_mm512_maskz_loadu_ps(mask_lanes(n), (const float *)p + at);
#else
    if (is_half) {
        half x[LANES] = {0};
        memcpy(x, (const half *)p + at, n * sizeof(half));
        return load_half(x);
    }
    float x[LANES] = {0};
    memcpy(x, (const float *)p + at, n * sizeof(float));
    return load_float(x);
#endif
}

/* Copies the first n of LANES values in binary16, for 0 < n < LANES. */
INLINE void copy_halves(half *to, const half *from, int64_t n) {
#if LANES == 16
    _mm256_mask_storeu_epi16(to, mask_lanes(n), _mm256_loadu_si256((const __m256i *)from));
#else
    memcpy(to, from, n * sizeof(half));
#endif
}

/* The first n of LANES at element `at`; what is beyond them is 0 and is not touched in memory. */
INLINE vec load(const void *p, int64_t at, int is_half, int64_t n) {
    if (n >= LANES) return is_half ? load_half((const half *)p + at) : load_float((const float *)p + at);
    return n > 0 ? load_part(p, at, is_half, n) : splat(0.f);
}

INLINE void store(void *p, int64_t at, int is_half, int64_t n, vec value) {
    if (n >= LANES) {
        if (is_half) store_half((half *)p + at, value);
        else store_float((float *)p + at, value);
    } else if (n > 0 && is_half) {
        half x[LANES];
        store_half(x, value);
        copy_halves((half *)p + at, x, n);
    } else if (n > 0) {
#if LANES == 16
        _mm512_mask_storeu_ps((float *)p + at, mask_lanes(n), (__m512)value);
#else
        memcpy((float *)p + at, &value, n * sizeof(float));
#endif
    }
}

/* Stores 1 for lanes that are set and 0 for the others. */
INLINE void store_ones(void *p, int64_t at, int is_half, int64_t n, mask m) {
    if (!is_half || n < LANES) {
        store(p, at, is_half, n, blend(m, splat(1.f), splat(0.f)));
        return;
    }
    half *out = (half *)p + at;
    const half one = 0x3c00;
#if LANES == 16
    _mm256_storeu_si256((__m256i *)out, _mm256_and_si256(_mm512_cvtepi32_epi16((__m512i)m), _mm256_set1_epi16(one)));
#elif LANES == 8
    __m128i low = _mm256_castsi256_si128((__m256i)m), high = _mm256_extracti128_si256((__m256i)m, 1);
    _mm_storeu_si128((__m128i *)out, _mm_and_si128(_mm_packs_epi32(low, high), _mm_set1_epi16(one)));
#else
    vst1_u16(out, vand_u16(vmovn_u32((uint32x4_t)m), vdup_n_u16(one)));
#endif
}

/* Stores like `store` and returns what is in memory then: rounded, if it is half. */
INLINE vec store_rounded(void *p, int64_t at, int is_half, int64_t n, vec value) {
    if (!is_half) {
        store(p, at, 0, n, value);
        return value;
    }
    half x[LANES];
    store_half(x, value);
    if (n >= LANES) memcpy((half *)p + at, x, sizeof(x));
    else copy_halves((half *)p + at, x, n);
    return load_half(x);
}

/* The first n of LANES bytes, as integers; what is beyond them is 0 and is not touched in memory. */
typedef uint8_t byte_lanes __attribute__((vector_size(LANES)));
#if LANES == 16
INLINE mask load_bytes(const uint8_t *p, int64_t n) {
    return (mask)_mm512_cvtepu8_epi32(_mm_maskz_loadu_epi8(mask_lanes(n), p));
}

INLINE void store_bytes(uint8_t *p, int64_t n, mask value) {
    _mm512_mask_cvtepi32_storeu_epi8(p, mask_lanes(n), (__m512i)value);
}
#else
INLINE mask load_bytes(const uint8_t *p, int64_t n) {
    byte_lanes x = {0};
    if (n >= LANES) memcpy(&x, p, LANES);
    else memcpy(&x, p, n);
#if LANES == 8 /* GCC would convert lane by lane */
    return (mask)_mm256_cvtepu8_epi32(_mm_cvtsi64_si128((int64_t)x));
#else
    const uint16x8_t shorts = vmovl_u8((uint8x8_t)vdup_n_u32((uint32_t)x));
    return (mask)vmovl_u16(vget_low_u16(shorts));
#endif
}

INLINE void store_bytes(uint8_t *p, int64_t n, mask value) {
#if LANES == 8
    __m128i shorts = _mm_packs_epi32(_mm256_castsi256_si128((__m256i)value), _mm256_extracti128_si256((__m256i)value, 1));
    byte_lanes x = (byte_lanes)_mm_cvtsi128_si64(_mm_packus_epi16(shorts, shorts));
#else
    const uint8x8_t low_bytes = vqtbl1_u8((uint8x16_t)value, (uint8x8_t){0, 4, 8, 12});
    byte_lanes x = (byte_lanes)vget_lane_u32((uint32x2_t)low_bytes, 0);
#endif
    if (n >= LANES) memcpy(p, &x, LANES);
    else memcpy(p, &x, n);
}
#endif

/* Copies n values from element `at` on as floats. */
INLINE void widen(const void *x, int is_half, int64_t at, int64_t n, float *to) {
    int64_t i = 0;
    if (is_half)
        for (; i + LANES <= n; i += LANES) store_float(to + i, load_half((const half *)x + at + i));
    else
        for (; i + LANES <= n; i += LANES) store_float(to + i, load_float((const float *)x + at + i));
    if (i < n) store(to, i, 0, n - i, load(x, at + i, is_half, n - i));
}

/* Lanes of two vectors of the type TYPE, by their numbers. */
#if defined(__clang__)
#define SHUFFLE(TYPE, A, B, ...) __builtin_shufflevector(A, B, __VA_ARGS__)
#else
#define SHUFFLE(TYPE, A, B, ...) __builtin_shuffle(A, B, (TYPE){__VA_ARGS__})
#endif

/* The place of the lowest bit, or 64. */
INLINE int64_t lowest(uint64_t bits) {
#if defined(__BMI__)
    return (int64_t)_tzcnt_u64(bits);
#else
    return bits ? __builtin_ctzll(bits) : 64;
#endif
}

/* Makes the compiler compute an address once. On Intel, an index would split each operation that reads from it in two. */
INLINE const float *as_base(const float *address) {
#if !defined(__aarch64__)
    __asm__("" : "+r"(address));
#endif
    return address;
}

/* A kernel's threads: OpenMP's, which are torch's own where torch brings the same runtime; without OpenMP, one. They
 * share a counter and take the next task from it until none is left. `failed` is set where memory ran out. */
#define TEAM                                                                                                     \
    int64_t counter = 0;                                                                                         \
    int failed = 0;                                                                                              \
    (void)threads;                                                                                               \
    _Pragma("omp parallel num_threads(threads) reduction(| : failed)")
INLINE int64_t take(int64_t *counter) { return __atomic_fetch_add(counter, 1, __ATOMIC_RELAXED); }

/* The threads for one pass over so many values, which waking the others must not outlast. All or one: for a smaller team,
 * OpenMP would end threads and start them again. */
INLINE int choose_team(int threads, int has_several_tasks, int64_t values) {
    return has_several_tasks && values > 1 << 16 ? threads : 1;
}

/* Adds to a number that the threads share. One thread needs no atomic addition, which waits for all earlier stores. */
INLINE void add_shared(int64_t *number, int64_t more) {
#ifdef _OPENMP
    if (omp_get_num_threads() > 1) {
        __atomic_fetch_add(number, more, __ATOMIC_RELAXED);
        return;
    }
#endif
    *number += more;
}

INLINE void *scratch(size_t bytes) { return aligned_alloc(64, (bytes + 63) / 64 * 64 + 64); }

/* For tensors that may be empty. Their address is NULL, which memset and memcpy must not get, even for 0 bytes. */
INLINE void clear_bytes(void *to, size_t count) {
    if (count) memset(to, 0, count);
}
INLINE void copy_bytes(void *to, const void *from, size_t count) {
    if (count) memcpy(to, from, count);
}

#endif
