/* The kernels that call each other. Each stands with a comment in its own file. */
#ifndef NEURO_ENGINE_KERNELS_H
#define NEURO_ENGINE_KERNELS_H

#include "events.h"
#include "neuron.h"

/* Weights as `arrange` writes them: [blocks][taps * c][width]. */
typedef struct {
    const void *rows;
    int is_half;
} weights;

/* What becomes of the sums of a synapse. The geometry's images are `steps` x batch, and each of these steps is the
 * current of `repeats` steps of the neurons. Without neurons, the sums are stored as `values`. */
typedef struct target target;
typedef void finisher(const geometry *g, const target *to, int64_t step, int64_t begin, int64_t pixels, const float *acc,
                      int64_t width, int64_t column, float *state);
struct target {
    const float *bias;
    const neuron *n;
    int64_t steps, repeats;
    void *values, *membrane;
    int is_half;
    int64_t *fired;      /* by step of the neurons */
    finisher *finish;    /* takes the sums instead of `finish_block`, or NULL */
    const void *context; /* for `finish` */
};

finisher finish_block;
int pack_range(const void *x, int is_half, int64_t begin, int64_t end, int64_t c, uint64_t *bits, int32_t *counts);
int pack(const void *x, int is_half, int64_t pixels, int64_t c, uint64_t *bits, int32_t *counts, int32_t *graded,
         int threads);
int tally(const int32_t *counts, int64_t steps, int64_t rows, int64_t h, int64_t w, const int32_t *by_row,
          const int32_t *by_column, int64_t *events, int64_t *ops);
int count_pairs(const geometry *g, const int32_t *count, const int32_t *grad, int64_t *ops, int threads);
void transpose(const void *from, const int64_t *from_rows, int64_t rows, int64_t columns, void *to,
               const int64_t *to_rows, int64_t size);
int transpose_maps(const void *x, void *out, int is_half, int64_t n, int64_t rows, int64_t columns, int threads);
int pool_forward(const void *x, int is_half, int64_t n, int64_t h, int64_t w, int64_t c, int64_t kh, int64_t kw,
                 void *out, uint8_t *from, int threads);
int integrate(const float *x, float leak, float gain, int backward, int64_t steps, int64_t count, float *out,
              int threads);
int arrange(const void *weight, int is_half, int64_t a, int64_t b, int64_t taps, int transposed, void *out,
            int threads);
int collect(float *partial, int64_t chunks, int64_t a, int64_t b, int64_t taps, float *out, int threads);
int gather(const geometry *g, int kind, const void *source, weights w, const target *to, int threads);
int gather_blocks(const geometry *g, int kind, const void *source, weights w, const target *to, int apart, int threads);
int synapse_scatter(const geometry *g, int kind, const void *source, const void *grad, int is_half, float *partial,
                    int64_t chunks, int threads);
uint64_t read_gradient(const geometry *g, const void *grad, int is_half, int64_t width, int64_t column, int64_t begin,
                       int64_t pixels, float *out);

/* True if so few of the map's values are not 0 that following them is faster than multiplying everything. */
INLINE int is_sparse(int64_t events, const geometry *g, double limit) {
    int64_t elements = g->n * g->h * g->w * g->c;
    return (elements ? (double)events / (double)elements : 0.) < limit;
}

/* True if multiplying everything is faster than finding the events of values. Matches `is_narrow` in native/events.py. */
INLINE int is_narrow(const geometry *g) {
    return !g->transposed && (g->kh * g->kw * g->c <= 64 || g->c <= 4) && g->c && g->oh * g->ow >= 6;
}
int narrow_gather(const geometry *g, const void *x, int is_half, weights w, const target *to, int threads);
int narrow_scatter(const geometry *g, const void *x, int x_is_half, const void *grad, int is_half, float *partial,
                   int64_t chunks, int threads);
void multiply(const float *x, const int32_t *starts, int64_t sums, const int32_t *terms, int64_t count,
              const float *rows, int64_t width, int add, float *out);

enum { SPREAD_CHANNELS = 2 * UNIT };

/* True if `spread` takes these values: all outputs of a row of three taps fit the registers. */
INLINE int can_spread(const geometry *g, const target *to) {
    return g->transposed && !to->n && g->kw == 3 && g->oc <= SPREAD_CHANNELS && g->oc && g->oh;
}
int spread(const events *e, weights w, const target *to, int threads);

int64_t neuron_tasks(int64_t pixels, int64_t c);
int neuron_backward(const neuron *n, const void *grad, const void *membrane, void *grad_current, int is_half,
                    int constant, const void *current, const float *more, float *total, float *sums,
                    int32_t *nonzeros, int64_t steps, int64_t pixels, int64_t c, int threads);

INLINE int64_t padded(int64_t channels) { return (channels + UNIT - 1) / UNIT * UNIT; }

#endif
