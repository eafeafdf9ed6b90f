/* Adam in the coordinates of centred and whitened inputs, in one pass over the weights of several convolutions. The
 * equations are those of workloads/pretrained/whitened_adam.py. */
#include "kernels.h"

/* Matches `_ConvStruct` in native/whitened_adam.py. The outputs are a multiple of UNIT. */
typedef struct {
    int64_t taps, inputs, outputs, rank;
    float *weight, *bias;                 /* [taps][inputs][outputs], [outputs] */
    const float *weight_grad, *bias_grad;
    float *moments[4];                    /* mean and mean square of the weights' gradient, then of the bias's */
    const float *to_bias, *mean;          /* [outputs], [inputs] */
    const float *axes, *corrections;      /* [rank][inputs], and [inputs][rank] or NULL */
    float rate, bias_rate, beta1, beta2, epsilon;
} conv;

/* Replaces gradients by Adam's changes. */
INLINE void run_adam(const conv *c, float rate, int64_t count, float *restrict x, float *restrict mean,
                     float *restrict square) {
    const float gain1 = 1.f - c->beta1, gain2 = 1.f - c->beta2, epsilon = c->epsilon;
    for (int64_t i = 0; i < count; i++) {
        mean[i] += gain1 * (x[i] - mean[i]);
        square[i] += gain2 * (x[i] * x[i] - square[i]);
        x[i] = -rate * mean[i] / (__builtin_sqrtf(square[i]) + epsilon);
    }
}

/* x [inputs][UNIT] becomes x + corrections axes x, or without corrections axes x. `offsets` [3][inputs] are the
 * multiples of 1, of the inputs, and of the rank. */
static void whiten(const conv *c, const int32_t *offsets, float *x, float *along) {
    multiply(c->axes, offsets + c->inputs, c->rank, offsets, c->inputs, x, UNIT, 0, along);
    if (c->corrections) multiply(c->corrections, offsets + 2 * c->inputs, c->inputs, offsets, c->rank, along, UNIT, 1, x);
    else memcpy(x, along, c->inputs * UNIT * sizeof(float));
}

/* Updates the weights of one tap. added [outputs] is what their change adds to the current of the mean input. */
static int update_tap(const conv *c, int64_t tap, float *added) {
    const int64_t inputs = c->inputs, outputs = c->outputs, first = tap * inputs * outputs;
    const int64_t pitch = inputs + 1; /* a power of two would give all strips one place in the cache */
    float *strips = scratch((outputs * pitch + (UNIT + 3) * inputs) * sizeof(float));
    if (!strips) return 1;
    float *along = strips + outputs * pitch;
    int32_t *offsets = (int32_t *)(along + UNIT * inputs);
    const float *grad = c->weight_grad + first;
    for (int64_t o = 0; o < outputs; o++) added[o] = c->bias_grad[o] * c->to_bias[o];
    for (int64_t i = 0; i < inputs; i++, grad += outputs) {
        const float mean = c->mean[i];
        offsets[i] = (int32_t)i;
        offsets[inputs + i] = (int32_t)(i * inputs);
        offsets[2 * inputs + i] = (int32_t)(i * c->rank);
        for (int64_t o = 0; o < outputs; o += UNIT)
            for (int64_t v = 0; v < UNIT; v += LANES)
                store_float(strips + o * pitch + i * UNIT + v, load_float(grad + o + v) - mean * load_float(added + o + v));
    }
    for (int64_t o = 0; o < outputs; o += UNIT) {
        const int64_t at = first + o * inputs;
        whiten(c, offsets, strips + o * pitch, along);
        run_adam(c, c->rate, inputs * UNIT, strips + o * pitch, c->moments[0] + at, c->moments[1] + at);
        whiten(c, offsets, strips + o * pitch, along);
    }
    memset(added, 0, outputs * sizeof(float));
    float *weight = c->weight + first;
    for (int64_t i = 0; i < inputs; i++, weight += outputs) {
        const float mean = c->mean[i];
        for (int64_t o = 0; o < outputs; o += UNIT)
            for (int64_t v = 0; v < UNIT; v += LANES) {
                vec change = load_float(strips + o * pitch + i * UNIT + v);
                store_float(weight + o + v, load_float(weight + o + v) + change);
                store_float(added + o + v, load_float(added + o + v) + mean * change);
            }
    }
    free(strips);
    return 0;
}

/* The bias takes its own step, and takes back added [taps][outputs]. */
static void update_bias(const conv *c, const float *added) {
    for (int64_t o = 0; o < c->outputs; o++) {
        float change = c->bias_grad[o];
        run_adam(c, c->bias_rate, 1, &change, c->moments[2] + o, c->moments[3] + o);
        for (int64_t tap = 0; tap < c->taps; tap++) change -= added[tap * c->outputs + o];
        c->bias[o] += c->to_bias[o] * change;
    }
}

/* A task is a tap of a convolution. */
int whitened_adam(const conv *convs, int64_t count, int threads) {
    int64_t taps = 0, starts[count + 1];
    starts[0] = 0;
    for (int64_t k = 0; k < count; k++) {
        taps += convs[k].taps;
        starts[k + 1] = starts[k] + convs[k].taps * convs[k].outputs;
    }
    float *added = scratch(starts[count] * sizeof(float));
    if (!added) return 1;
    TEAM for (int64_t tap; !failed && (tap = take(&counter)) < taps;) {
        int64_t k = 0;
        for (; tap >= convs[k].taps; k++) tap -= convs[k].taps;
        failed = update_tap(convs + k, tap, added + starts[k] + tap * convs[k].outputs);
    }
    for (int64_t k = 0; !failed && k < count; k++) update_bias(convs + k, added + starts[k]);
    free(added);
    return failed;
}
