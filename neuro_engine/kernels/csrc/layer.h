/* The descriptions of layers, and the kernels of which a training step is made. */
#ifndef NEURO_ENGINE_LAYER_H
#define NEURO_ENGINE_LAYER_H

#include "kernels.h"

/* What does not change from step to step. Matches `LayerStruct` in native/layer.py. */
typedef struct {
    geometry forward, backward;                /* the map from inputs to outputs, and the map back */
    neuron neuron;
    const int32_t *input_rows, *input_columns; /* operations of an event, by its row and column: see `tally` */
    const int32_t *output_rows, *output_columns;
    int64_t input_factor, output_factor;
    int64_t steps, repeats;                    /* as in `target` */
    int64_t is_half, transposed, chunks;
    int64_t narrow;                            /* an input with too many events is taken as values all the same */
    double spikes_limit, values_limit, gradient_limit; /* densities below which events are followed */
} layer;

/* Matches `SequenceStruct` in native/sequence.py. */
typedef struct {
    neuron n;
    float synapse_leak, adaptation, adaptation_leak;
    int32_t decay_input, late, drops_threshold, is_half;
    int64_t steps, pixels, c;
    const float *leak, *threshold; /* by channel, if they are learned */
    const void *recurrent;         /* weights [c][c], or NULL */
    const float *before;           /* the state before the first step [VARIABLES][pixels][c], or NULL */
    const void *spikes_before;     /* [pixels][c], or NULL */
    void *spikes, *membrane;
    float *adapted;                /* the adaptation at each step, if there is one and BP needs it */
} sequence;

/* The maps of `halves_backward`, [steps][pixels][c]. Without a pool, they are those of `neuron_backward`. */
typedef struct {
    const half *grad, *membrane, *current;
    half *grad_current;
    int32_t *nonzeros; /* or NULL */
    int64_t steps, pixels, c;
    int constant, each_step; /* with the latter, each step has its own sums */
    const geometry *pool;    /* over 2 x 2 or 1 x 2 pixels, if `grad` is that of its output; or NULL */
    const uint16_t *winners; /* [steps][pixels][c / UNIT]: a bit for each neuron that gets its window's gradient */
} spike_gradients;

/* True for the usual maps of neurons, which have faster loops: halves whose channels fill their registers. */
INLINE int has_whole_halves(int is_half, int64_t c) { return is_half && c && c % LANES == 0; }

enum { BLOCK_NEURONS = 2048 }; /* approximate number of neurons in a task */

INLINE int64_t block_pixels(int64_t channels) {
    return channels >= BLOCK_NEURONS ? 1 : channels ? BLOCK_NEURONS / channels : BLOCK_NEURONS;
}

int64_t tallied(const int32_t *counts, int64_t steps, const geometry *g, const int32_t *by_row,
                const int32_t *by_column, int64_t factor, int64_t *events, int64_t *ops);
int arranged(const layer *l, const void *weight, int backward, void *rows, int threads);
int to_half(const float *x, int64_t count, half *out, int32_t *overflow, int threads);
int standardise(const float *w, const float *gain, int64_t rows, int64_t n, float epsilon, float *y, float *mean,
                float *inverse, int threads);
int standardise_backward(const float *grad, const float *w, const float *gain, const float *mean,
                         const float *inverse, int64_t rows, int64_t n, float *w_grad, float *gain_grad, int threads);
int channel_sums(const void *y, int is_half, int64_t pixels, int64_t c, float *sums, int threads);
int norm_backward(void *grad, const void *y, int is_half, const float *a, const float *b, const float *d,
                  int64_t pixels, int64_t c, int32_t *nonzeros, int threads);
int neuron_forward(const neuron *n, const void *current, int current_is_half, int constant, const float *scale,
                   const float *shift, const void *skip, int skip_is_half, void *spikes, void *membrane, int is_half,
                   int64_t *fired, int64_t steps, int64_t pixels, int64_t c, int threads);
finisher fire_bits;
int pool_bits(const geometry *g, uint16_t *bits, half *out, uint64_t *packed, int32_t *counts, int threads);
int fire_normalised_bits(const layer *l, const half *current, const float *factors, int64_t of_step, half *membrane,
                         uint16_t *spikes, int64_t *fired, int threads);
int halves_backward(const neuron *n, const spike_gradients *m, float *sums, int threads);
int sequence_tasks(const sequence *s);
int fire_sequence(const sequence *given, const float *rows, const float *current, int constant, float *after,
                  int64_t *fired, int threads);
int sequence_forward(const sequence *given, const float *current, int constant, float *after, int64_t *fired,
                     int threads);
int sequence_backward(const sequence *given, const void *grad, const float *grad_after, float *grad_current,
                      float *grad_before, void *grad_spikes_before, float *sums, int threads);
int pool_backward(const void *grad, const uint8_t *from, int is_half, int64_t n, int64_t h, int64_t w, int64_t c,
                  int64_t kh, int64_t kw, void *out, int threads);

enum { SUMMED_PIXELS = 1024 }; /* of a task of `channel_sums` */

#endif
