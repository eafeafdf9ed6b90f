/* The AVX-512 instructions of the kernels in plain C, lane by lane, for a processor with AVX2. */
#include <immintrin.h>
#include <stdint.h>

#define EMULATED static __attribute__((noinline, unused))
#define EACH(COUNT) for (int k = 0; k < COUNT; k++)

typedef int32_t zmm __attribute__((vector_size(64)));
typedef union {
    zmm all;
    __m512 floats;
    __m512i words;
    __m256i parts[2];
    __m128i quarters[4];
    float f32[16];
    int32_t i32[16];
    uint32_t u32[16];
    int16_t i16[32];
    int8_t i8[64];
    uint8_t u8[64];
} lanes_of;

#define CONVERSION(NAME, FROM, FROM_FIELD, TO, TO_FIELD, STATEMENT) \
    EMULATED TO NAME(FROM given) {                                  \
        lanes_of x, y = {0};                                        \
        x.FROM_FIELD = given;                                       \
        EACH(16) STATEMENT;                                         \
        return y.TO_FIELD;                                          \
    }
CONVERSION(widen_halves, __m256i, parts[0], __m512, floats, y.f32[k] = _cvtsh_ss(x.i16[k]))
CONVERSION(round_floats, __m512, floats, __m256i, parts[0], y.i16[k] = _cvtss_sh(x.f32[k], _MM_FROUND_TO_NEAREST_INT))
CONVERSION(widen_shorts, __m256i, parts[0], zmm, all, y.i32[k] = x.i16[k])
CONVERSION(widen_to_shorts, __m256i, parts[0], zmm, all, (y.i16[k] = x.u8[k], y.i16[16 + k] = x.u8[16 + k]))
CONVERSION(cut_words, zmm, all, __m256i, parts[0], y.i16[k] = (int16_t)x.i32[k])
CONVERSION(collect_signs, zmm, all, uint32_t, u32[0], y.u32[0] |= (x.i32[k] < 0) << k)
CONVERSION(repeat_float, float, f32[0], __m512, floats, y.u32[k] = x.u32[0])

#undef _mm512_cvtps_ph
#undef _mm512_cmp_ps_mask
#undef _mm512_extracti64x4_epi64
#define _mm512_cvtph_ps widen_halves
#define _mm512_cvtps_ph(X, TO_NEAREST) round_floats(X)
#define _mm512_cvtepi16_epi32 widen_shorts
#define _mm512_cvtepu8_epi16 widen_to_shorts
#define _mm512_cvtepi32_epi16(X) cut_words((zmm)(X))
#define _mm512_movepi32_mask(X) collect_signs((zmm)(X))
#define _mm512_cmp_ps_mask(X, Y, PREDICATE) collect_signs(COMPARE##PREDICATE(X, Y))
#define COMPARE_CMP_NEQ_UQ(X, Y) ((X) != (Y))
#define COMPARE_CMP_GE_OQ(X, Y) ((X) >= (Y))
#define COMPARE_CMP_NGE_UQ(X, Y) (~((X) >= (Y)))
#define _mm512_setzero_ps() repeat_float(0.f)
#define _mm512_set1_ps repeat_float
#define _mm512_extracti64x4_epi64(X, PART) (lanes_of){(zmm)(X)}.parts[PART]
#define _mm512_castsi512_si256(X) _mm512_extracti64x4_epi64(X, 0)

/* Masked lanes are 0 in a load, and their memory is not touched. */
#define MASKED(LOAD, STORE, TYPE, WHOLE, ELEMENT, FIELD)        \
    EMULATED TYPE LOAD(unsigned chosen, const void *p) {        \
        lanes_of x = {0};                                       \
        EACH(16) if (chosen >> k & 1) x.FIELD[k] = ((const ELEMENT *)p)[k]; \
        return x.WHOLE;                                         \
    }                                                           \
    EMULATED void STORE(void *p, unsigned chosen, TYPE given) { \
        lanes_of x;                                             \
        x.WHOLE = given;                                        \
        EACH(16) if (chosen >> k & 1) ((ELEMENT *)p)[k] = x.FIELD[k]; \
    }
MASKED(load_floats, store_floats, __m512, floats, uint32_t, u32)
MASKED(load_shorts, store_shorts, __m256i, parts[0], int16_t, i16)
MASKED(load_bytes_as_words, store_words_as_bytes, zmm, all, uint8_t, u32)
#define _mm512_maskz_loadu_ps load_floats
#define _mm512_mask_storeu_ps store_floats
#define _mm256_maskz_loadu_epi16 load_shorts
#define _mm256_mask_storeu_epi16 store_shorts
#define _mm_maskz_loadu_epi8 load_bytes_as_words /* always followed by the next one */
#define _mm512_cvtepu8_epi32(X) (X)
#define _mm512_mask_cvtepi32_storeu_epi8(P, CHOSEN, X) store_words_as_bytes(P, CHOSEN, (zmm)(X))

EMULATED __m512 keep_floats(unsigned chosen, __m512 given) { return load_floats(chosen, &given); }
#define _mm512_maskz_mov_ps keep_floats

EMULATED __m512i insert_quarter(__m512i given, __m128i quarter, int place) {
    lanes_of x = {(zmm)given};
    x.quarters[place] = quarter;
    return x.words;
}
#undef _mm512_inserti32x4
#define _mm512_inserti32x4 insert_quarter
#define _mm512_castsi128_si512(X) insert_quarter((__m512i){0}, X, 0)

/* These shuffles treat each 16 bytes apart. */
#define UNPACK(KIND)                                                          \
    EMULATED __m512i unpack##KIND(__m512i first, __m512i second) {            \
        lanes_of x = {(zmm)first}, y = {(zmm)second};                         \
        EACH(4) x.quarters[k] = _mm_unpack##KIND(x.quarters[k], y.quarters[k]); \
        return x.words;                                                       \
    }
UNPACK(lo_epi16)
#define _mm512_unpacklo_epi16 unpacklo_epi16
UNPACK(hi_epi16)
#define _mm512_unpackhi_epi16 unpackhi_epi16
UNPACK(lo_epi32)
#define _mm512_unpacklo_epi32 unpacklo_epi32
UNPACK(hi_epi32)
#define _mm512_unpackhi_epi32 unpackhi_epi32

static inline int saturate(int x) { return x < INT16_MIN ? INT16_MIN : x > INT16_MAX ? INT16_MAX : x; }

/* The products of integers, each with the addition to its sums. */
#define PRODUCT(NAME, COUNT, STATEMENT)                       \
    EMULATED zmm NAME(zmm sums, zmm inputs, zmm weights) {    \
        lanes_of sum = {sums}, x = {inputs}, w = {weights};   \
        EACH(COUNT) STATEMENT;                                \
        return sum.all;                                       \
    }
PRODUCT(vpmaddubsw, 32, sum.i16[k] += saturate(x.u8[2 * k] * w.i8[2 * k] + x.u8[2 * k + 1] * w.i8[2 * k + 1]))
PRODUCT(vpmaddwd, 32, sum.u32[k / 2] += x.i16[k] * w.i16[k])
PRODUCT(vpdpbusd, 64, sum.u32[k / 4] += x.u8[k] * w.i8[k])
#define vpdpwssd vpmaddwd
