/* Passes over weights: as they are stored, standardised, arranged for the synapses, and their gradients collected. */
#include "layer.h"

enum {
    STRIP = 1 << 14, /* elements of a task where order does not matter */
    WIDE = 16,       /* partial sums of a row: as many for every width of register, so that all give the same bits */
    VECTORS = WIDE / LANES,
};

/* x rounded to binary16, to nearest even; *overflow is set where a result is not finite. */
int to_half(const float *x, int64_t count, half *out, int32_t *overflow, int threads) {
    threads = choose_team(threads, count > STRIP, count);
    TEAM {
        mask other = {0};
        for (int64_t task; (task = take(&counter)) * STRIP < count;)
            for (int64_t i = task * STRIP; i < (task + 1) * STRIP && i < count; i += LANES) {
                vec v = load(x, i, 0, count - i);
                other |= ~(absolute(v) < 65520.f); /* from there on, the nearest is infinity */
                store(out, i, 1, count - i, v);
            }
        if (any(other)) __atomic_store_n(overflow, 1, __ATOMIC_RELAXED);
    }
    return failed;
}

/* Multiplies tensors by a factor, in place; *overflow is set where a value was not finite. */
int unscale(float *const *tensors, const int64_t *sizes, int64_t count, float factor, int32_t *overflow, int threads) {
    TEAM {
        mask other = {0};
        int64_t task = take(&counter), before = 0; /* the tasks of earlier tensors */
        for (int64_t k = 0; k < count; before += (sizes[k++] + STRIP - 1) / STRIP)
            for (float *x = tensors[k]; (task - before) * STRIP < sizes[k]; task = take(&counter))
                for (int64_t i = (task - before) * STRIP, end = minimum(i + STRIP, sizes[k]); i < end; i += LANES) {
                    vec v = load(x, i, 0, end - i);
                    other |= ~(absolute(v) < __builtin_inff());
                    store(x, i, 0, end - i, v * factor);
                }
        if (any(other)) __atomic_store_n(overflow, 1, __ATOMIC_RELAXED);
    }
    return failed;
}

/* Adds up WIDE partial sums, always in the same order. */
INLINE float total(const vec *part) {
    float sum[WIDE];
    for (int v = 0; v < VECTORS; v++) store_float(sum + v * LANES, part[v]);
    for (int half_way = WIDE / 2; half_way; half_way /= 2)
        for (int i = 0; i < half_way; i++) sum[i] += sum[i + half_way];
    return sum[0];
}

/* Sums over a row of x and of x times y - mean. */
INLINE void row_sums(const float *x, const float *y, int64_t n, float mean, float *sum, float *product) {
    vec s[VECTORS] = {0}, p[VECTORS] = {0};
    int64_t i = 0;
    for (; i + WIDE <= n; i += WIDE) /* faster without the test for the end */
        for (int v = 0; v < VECTORS; v++) {
            s[v] += load_float(x + i + v * LANES);
            p[v] += load_float(x + i + v * LANES) * (load_float(y + i + v * LANES) - mean);
        }
    for (int v = 0; i < n && v < VECTORS; v++) {
        vec a = load(x, i + v * LANES, 0, n - i - v * LANES);
        s[v] += a;
        p[v] += a * (load(y, i + v * LANES, 0, n - i - v * LANES) - mean);
    }
    *sum = total(s);
    *product = total(p);
}

/* Sum over a row of (w - mean) squared. */
INLINE float row_square(const float *w, int64_t n, float mean) {
    vec s[VECTORS] = {0};
    int64_t i = 0;
    for (; i + WIDE <= n; i += WIDE)
        for (int v = 0; v < VECTORS; v++) {
            vec d = load_float(w + i + v * LANES) - mean;
            s[v] += d * d;
        }
    for (int v = 0; i < n && v < VECTORS; v++) {
        int64_t left = n - i - v * LANES;
        vec d = load(w, i + v * LANES, 0, left) - mean;
        for (int64_t lane = maximum(left, 0); lane < LANES; lane++) d[lane] = 0.f;
        s[v] += d * d;
    }
    return total(s);
}

/* y = gain (w - mean) inverse with inverse = (|w - mean|^2 + epsilon)^-1/2, by row [rows][n]. A task is a row. */
int standardise(const float *w, const float *gain, int64_t rows, int64_t n, float epsilon, float *y, float *mean,
                float *inverse, int threads) {
    TEAM for (int64_t r; (r = take(&counter)) < rows;) {
        const float *from = w + r * n;
        float sum, unused;
        row_sums(from, from, n, 0.f, &sum, &unused);
        mean[r] = sum / (float)n;
        inverse[r] = 1.f / __builtin_sqrtf(row_square(from, n, mean[r]) + epsilon);
        float a = gain[r] * inverse[r], m = mean[r];
        for (int64_t i = 0; i < n; i += LANES) store(y, r * n + i, 0, n - i, (load(from, i, 0, n - i) - m) * a);
    }
    return failed;
}

/* With u = (w - mean) inverse and p = G . u: the gradient of the gain is p, that of w is
 * gain inverse (G - mean G - p u). */
int standardise_backward(const float *grad, const float *w, const float *gain, const float *mean,
                         const float *inverse, int64_t rows, int64_t n, float *w_grad, float *gain_grad, int threads) {
    TEAM for (int64_t r; (r = take(&counter)) < rows;) {
        const float *g = grad + r * n, *from = w + r * n;
        float sum, product;
        row_sums(g, from, n, mean[r], &sum, &product);
        float p = inverse[r] * product, a = gain[r] * inverse[r], b = -a * inverse[r] * p, m = mean[r];
        float shift = sum / (float)n;
        gain_grad[r] = p;
        for (int64_t i = 0; i < n; i += LANES) {
            vec out = (load(g, i, 0, n - i) - shift) * a + unfused((load(from, i, 0, n - i) - m) * b);
            store(w_grad, r * n + i, 0, n - i, out);
        }
    }
    return failed;
}

/* Where the rows of a block [taps][b][width] begin, in the order [b][taps] in which a layer has its weights. */
static void find_places(int64_t b, int64_t taps, int64_t width, int64_t *places) {
    for (int64_t i = 0; i < b; i++)
        for (int64_t tap = 0; tap < taps; tap++) *places++ = (tap * b + i) * width;
}

/* weight [a][b][taps] -> [blocks][taps][b][width] (blocks of a) or, transposed, [blocks][taps][a][width] (blocks of b), in
 * the same type. Beyond the channels there is 0. A task is a block. */
int arrange(const void *weight, int is_half, int64_t a, int64_t b, int64_t taps, int transposed, void *out,
            int threads) {
    int64_t listed = transposed ? a : b, channels = transposed ? b : a, size = is_half ? sizeof(half) : sizeof(float);
    threads = choose_team(threads, channels > BLOCK, a * b * taps);
    TEAM {
        int64_t *places = scratch(listed * taps * sizeof(int64_t));
        failed = !places;
        for (int64_t first; !failed && (first = take(&counter) * BLOCK) < channels;) {
            int64_t count = minimum(channels - first, BLOCK), width = padded(count);
            char *block = (char *)out + first * listed * taps * size;
            if (count < width) clear_bytes(block, listed * taps * width * size);
            find_places(listed, taps, width, places);
            if (!transposed)
                transpose((const char *)weight + first * b * taps * size, NULL, count, b * taps, block, places, size);
            for (int64_t i = 0; transposed && i < a; i++) {
                const char *from = (const char *)weight + (i * b + first) * taps * size;
                if (taps == 1) memcpy(block + i * width * size, from, count * size);
                else transpose(from, NULL, count, taps, block, places + i * taps, size);
            }
        }
        free(places);
    }
    return failed;
}

/* partial [chunks][blocks][taps][b][width] -> weight gradient [a][b][taps]. The first chunk is overwritten. A task is a
 * block. */
int collect(float *partial, int64_t chunks, int64_t a, int64_t b, int64_t taps, float *out, int threads) {
    int64_t rows = b * taps;
    threads = choose_team(threads, a > BLOCK, chunks * a * rows);
    TEAM {
        int64_t *places = scratch(rows * sizeof(int64_t));
        failed = !places;
        for (int64_t first; !failed && (first = take(&counter) * BLOCK) < a;) {
            int64_t count = minimum(a - first, BLOCK), width = padded(count);
            float *block = partial + first * rows;
            for (int64_t chunk = 1; chunk < chunks; chunk++)
                for (int64_t i = 0; i < rows * width; i += LANES)
                    store_float(block + i, load_float(block + i) + load_float(block + chunk * padded(a) * rows + i));
            find_places(b, taps, width, places);
            transpose(block, places, rows, count, out + first * rows, NULL, sizeof(float));
        }
        free(places);
    }
    return failed;
}
