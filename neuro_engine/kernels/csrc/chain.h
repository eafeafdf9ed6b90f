/* The stages of a prediction in one call. Each map has a margin of a UNIT of values after it, which may be read and
 * written. */
#ifndef NEURO_ENGINE_CHAIN_H
#define NEURO_ENGINE_CHAIN_H

#include "layer.h"

enum { LAYER, MAX_POOL, FLATTEN, READOUT, MEAN_POOL };

/* Matches `ChainStage` in native/chain.py. */
typedef struct {
    int64_t kind;
    geometry g;
    sequence neurons;       /* without addresses */
    int64_t steps, repeats; /* as in `target` */
    int64_t is_depthwise, dilation;
    int64_t divisor;                    /* of the sum over a pool's window */
    const int32_t *by_row, *by_column;  /* operations of an event: see `tallied` */
    int64_t factor;
} stage;

/* Matches `StageTensors` in native/chain.py. */
typedef struct {
    const void *rows;
    const float *scale, *bias, *leak, *threshold, *recurrent;
} tensors;

/* The `context` of `fire_for_prediction`. `more_state` is memory for [pixels][padded channels][MORE_VARIABLES]. */
enum { MORE_VARIABLES = 3 };
typedef struct {
    const stage *stage;
    const tensors *tensors;
    float *more_state;
} neuron_context;

finisher fire_for_prediction;
int depthwise_gather(const geometry *g, int64_t dilation, const void *x, int is_half, const float *rows, const target *to,
                     int threads);
int linear_gather(const geometry *g, const uint64_t *bits, const void *values, int is_dense, weights w, const target *to);

#endif
