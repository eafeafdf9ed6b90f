/* When BP and WG multiply everything by Winograd's algorithm, instead of following events. */
#ifndef NEURO_ENGINE_WINOGRAD_H
#define NEURO_ENGINE_WINOGRAD_H

#include "kernels.h"

/* Both only take maps in binary16, whose rounding is a hundred times coarser than their error. */
int winograd_gather(const events *e, const half *rows, const target *to, int threads);
int winograd_scatter(const events *e, const half *grad, float *partial, int64_t chunks, int threads);

/* True if they can compute this geometry, and are faster for these events. No timing decides it. */
int suits_winograd(const events *e);

#endif
