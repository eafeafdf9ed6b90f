/* Products of integers. A word is 32 bits: four inputs or weights of 8 bits (narrow), or two of 16 bits (wide). Each
 * lane is an output channel, and adds the products of its word of weights with one word of inputs. Only the mode NARROW
 * has twice as many channels: each adds the products of a pair of bytes, in 16 bits.
 *
 * VNNI and NEON's dot product are not part of a library's level. They are written as assembly, which needs no option of
 * the compiler, and run only if the processor has them. */
#ifndef NEURO_ENGINE_INTEGER_H
#define NEURO_ENGINE_INTEGER_H

#include "simd.h"

enum { NARROW, WIDE, NARROW_DOT, WIDE_DOT };
enum { PANEL = 64 }; /* pairs of inputs that have a bit each */
typedef int16_t shorts __attribute__((vector_size(4 * LANES), aligned(2), may_alias));

#if defined(__aarch64__)
#if defined(__linux__)
#include <sys/auxv.h>
INLINE int has_dot(void) { return getauxval(AT_HWCAP) >> 20 & 1; /* HWCAP_ASIMDDP */ }
#else
INLINE int has_dot(void) { return 0; }
#endif

typedef struct {
    int32x4_t low, high;
} partial;

INLINE partial add_products(partial sum, mask x, mask w, int mode) {
    if (mode == NARROW_DOT) {
        const float word = ((vec)x)[0]; /* all lanes have it, and the indexed form saves spreading it */
        __asm__(".arch armv8.2-a+dotprod\n\tsdot %0.4s, %1.16b, %2.4b[0]" : "+w"(sum.low) : "w"(w), "w"(word));
    } else if (mode == NARROW) {
        sum.low = (int32x4_t)vmlal_s8((int16x8_t)sum.low, vget_low_s8((int8x16_t)x), vget_low_s8((int8x16_t)w));
        sum.high = (int32x4_t)vmlal_high_s8((int16x8_t)sum.high, (int8x16_t)x, (int8x16_t)w);
    } else {
        sum.low = vmlal_s16(sum.low, vget_low_s16((int16x8_t)x), vget_low_s16((int16x8_t)w));
        sum.high = vmlal_high_s16(sum.high, (int16x8_t)x, (int16x8_t)w);
    }
    return sum;
}

INLINE mask total_of(partial sum, int mode) {
    if (mode == NARROW_DOT) return (mask)sum.low;
    return (mask)vpaddq_s32(sum.low, sum.high);
}

INLINE void add_narrow_sums(mask *sums, partial sum) {
    int16x8_t total = vpaddq_s16((int16x8_t)sum.low, (int16x8_t)sum.high);
    sums[0] = (mask)vaddw_s16((int32x4_t)sums[0], vget_low_s16(total));
    sums[1] = (mask)vaddw_high_s16((int32x4_t)sums[1], total);
}

/* A bit for each of 16 pairs of bytes that is not 0. */
INLINE uint64_t find_nonzero_pairs(const uint8_t *x) {
    const uint8x16x2_t pairs = vld2q_u8(x);
    const uint8x16_t either = vorrq_u8(pairs.val[0], pairs.val[1]);
    const uint8x16_t bits = vandq_u8(vtstq_u8(either, either), (uint8x16_t)vdupq_n_u64(0x8040201008040201));
    return vaddv_u8(vget_low_u8(bits)) | vaddv_u8(vget_high_u8(bits)) << 8;
}

enum { COUNTED_BYTES = 16 };
INLINE int64_t count_nonzero_bytes(const uint8_t *x) { return vaddvq_u8(vminq_u8(vld1q_u8(x), vdupq_n_u8(1))); }

#else
#if LANES == 16
INLINE int has_dot(void) { return __builtin_cpu_supports("avx512vnni") != 0; }
#else
INLINE int has_dot(void) { return 0; }
#endif

typedef mask partial;

/* Assembly also keeps each product next to its sum. GCC would reorder them, and run out of AVX2's registers. */
INLINE partial add_products(partial sum, mask x, mask w, int mode) {
    mask products;
    if (mode == NARROW)
        __asm__("vpmaddubsw %3, %2, %1\n\tvpaddw %1, %0, %0" : "+v"(sum), "=&v"(products) : "v"(x), "vm"(w));
    else if (mode == WIDE)
        __asm__("vpmaddwd %3, %2, %1\n\tvpaddd %1, %0, %0" : "+v"(sum), "=&v"(products) : "v"(x), "v"(w));
#if LANES == 16
    else if (mode == NARROW_DOT) __asm__("vpdpbusd %2, %1, %0" : "+v"(sum) : "v"(x), "v"(w));
    else __asm__("vpdpwssd %2, %1, %0" : "+v"(sum) : "v"(x), "v"(w));
#endif
    return sum;
}

INLINE mask total_of(partial sum, int mode) { return (void)mode, sum; }

INLINE void add_narrow_sums(mask *sums, partial sum) {
#if LANES == 16
    sums[0] += (mask)_mm512_cvtepi16_epi32(_mm512_castsi512_si256((__m512i)sum));
    sums[1] += (mask)_mm512_cvtepi16_epi32(_mm512_extracti64x4_epi64((__m512i)sum, 1));
#else
    sums[0] += (mask)_mm256_cvtepi16_epi32(_mm256_castsi256_si128((__m256i)sum));
    sums[1] += (mask)_mm256_cvtepi16_epi32(_mm256_extracti128_si256((__m256i)sum, 1));
#endif
}

/* A bit for each of 16 pairs of bytes that is not 0. */
INLINE uint64_t find_nonzero_pairs(const uint8_t *x) {
    __m256i zeros = _mm256_cmpeq_epi16(_mm256_loadu_si256((const __m256i *)x), _mm256_setzero_si256());
    return (uint16_t)~_mm_movemask_epi8(_mm_packs_epi16(_mm256_castsi256_si128(zeros), _mm256_extracti128_si256(zeros, 1)));
}

enum { COUNTED_BYTES = 32 };
INLINE int64_t count_nonzero_bytes(const uint8_t *x) {
    __m256i zeros = _mm256_cmpeq_epi8(_mm256_loadu_si256((const __m256i *)x), _mm256_setzero_si256());
    return __builtin_popcount(~(uint32_t)_mm256_movemask_epi8(zeros));
}
#endif

/* As a float: AMD's processors then need no arithmetic unit to spread it. */
INLINE mask splat_word(const uint8_t *p) {
    float word;
    memcpy(&word, p, sizeof(word));
#if LANES == 16
    return (mask)_mm512_set1_ps(word);
#elif LANES == 8
    return (mask)_mm256_set1_ps(word);
#else
    return (mask)vdupq_n_f32(word);
#endif
}

/* 2 LANES bytes in 16 bits each. */
INLINE shorts widen_bytes(const uint8_t *p) {
#if LANES == 16
    return (shorts)_mm512_cvtepu8_epi16(_mm256_loadu_si256((const __m256i *)p));
#elif LANES == 8
    return (shorts)_mm256_cvtepu8_epi16(_mm_loadu_si128((const __m128i *)p));
#else
    return (shorts)vmovl_u8(vld1_u8(p));
#endif
}

INLINE mask splat_pair(const uint8_t *p) {
    int16_t pair;
    memcpy(&pair, p, sizeof(pair));
    return (mask)(pair + (shorts){0});
}

#endif
