/* What the kernels of a whole training step share. */
#ifndef NEURO_ENGINE_TRAINING_H
#define NEURO_ENGINE_TRAINING_H

#include "layer.h"

/* A synapse's numbers. Matches `SynapseCounts` in native/training.py. */
enum { EVENTS, FP_OPS, FIRED, GRADIENTS, BP_OPS, WG_OPS, NUMBERS };

INLINE int64_t count_inputs(const geometry *g) { return g->n * g->h * g->w; }
INLINE int64_t count_outputs(const geometry *g) { return g->n * g->oh * g->ow; }

/* Takes memory from a block, whose used part ends at *end. */
INLINE void *reserve(uintptr_t *end, int64_t bytes) {
    void *begin = (void *)*end;
    *end += (bytes + 63) / 64 * 64;
    return begin;
}

#endif
