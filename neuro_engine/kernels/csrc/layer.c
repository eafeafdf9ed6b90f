/* A hidden layer's whole step in one call for each direction. In a small layer, many calls would take longer than what
 * they compute. */
#include "layer.h"

int64_t tallied(const int32_t *counts, int64_t steps, const geometry *g, const int32_t *by_row,
                const int32_t *by_column, int64_t factor, int64_t *events, int64_t *ops) {
    int64_t total = 0;
    tally(counts, steps, g->n / steps * g->h, g->h, g->w, by_row, by_column, events, ops);
    for (int64_t t = 0; t < steps; t++) total += events[t], ops[t] *= factor;
    return total;
}

int arranged(const layer *l, const void *weight, int backward, void *rows, int threads) {
    const geometry *g = &l->forward;
    int64_t a = l->transposed ? g->c : g->oc, b = l->transposed ? g->oc : g->c;
    return arrange(weight, (int)l->is_half, a, b, g->kh * g->kw, (int)l->transposed ^ backward, rows, threads);
}

/* found[0]: a value is neither 0 nor 1; found[1]: the layer ran. Else only bits and counts are there, because the events
 * are too many. Then by step: events, operations, spikes. `rows` is memory for the arranged weights; without `weight`,
 * they are there already. */
int whole_forward(const layer *l, const void *x, const void *weight, void *rows, const float *bias, uint64_t *bits,
                  int32_t *counts, void *spikes, void *membrane, int64_t *found, int threads) {
    const geometry *g = &l->forward;
    int64_t steps = l->steps, *events = found + 2;
    int32_t graded = 0, is_half = (int32_t)l->is_half;
    if (pack(x, is_half, g->n * g->h * g->w, g->c, bits, counts, &graded, threads)) return 1;
    int64_t total = tallied(counts, steps, g, l->input_rows, l->input_columns, l->input_factor, events, events + steps);
    int follow = is_sparse(total, g, graded ? l->values_limit : l->spikes_limit);
    found[0] = graded, found[1] = follow || l->narrow;
    if (!found[1]) return 0;
    const target to = {bias, &l->neuron, steps, l->repeats, spikes, membrane, is_half, events + 2 * steps, NULL, NULL};
    int kind = follow && !graded ? BITS : is_half ? HALVES : FLOATS;
    return (weight && arranged(l, weight, 0, rows, threads)) ||
           gather(g, kind, kind == BITS ? bits : x, (weights){rows, is_half}, &to, threads);
}

/* The neurons backward. Counts the gradient, and sums it by channel if there is `bias_grad`. Returns its non-zeros, or -1
 * where memory ran out. */
static int64_t run_neurons(const layer *l, const void *grad, const void *membrane, const int32_t *counts,
                           const float *more, float *total, void *grad_current, float *bias_grad, int64_t *events,
                           int threads) {
    const geometry *g = &l->forward;
    int64_t steps = l->steps, images = g->n / steps, area = g->oh * g->ow, tasks = neuron_tasks(images * area, g->oc);
    int64_t *ops = scratch(g->n * (sizeof(int64_t) + area * sizeof(int32_t)) + tasks * 2 * g->oc * sizeof(float));
    int32_t *nonzeros = (int32_t *)(ops + g->n);
    float *sums = (float *)(nonzeros + g->n * area);
    int64_t live = -1;
    if (ops &&
        !neuron_backward(&l->neuron, grad, membrane, grad_current, (int)l->is_half, l->repeats > 1, NULL, more, total,
                         sums, nonzeros, steps * l->repeats, images * area, g->oc, threads) &&
        !(counts && count_pairs(g, counts, nonzeros, ops, threads))) {
        live = tallied(nonzeros, steps, &l->backward, l->output_rows, l->output_columns, l->output_factor, events,
                       events + steps);
        for (int64_t i = 0; counts && i < g->n; i++) events[2 * steps + i / images] += ops[i];
        for (int64_t i = 0; bias_grad && i < g->oc; i++) {
            double sum = 0.;
            for (int64_t task = 0; task < tasks; task++) sum += sums[task * 2 * g->oc + i];
            bias_grad[i] = (float)sum;
        }
    }
    free(ops);
    return live;
}

/* found[0]: the error was computed. From found[2] on by step: gradients, operations of BP and of WG. `source` of `kind`
 * and `counts` are the layer's input. Without `counts`, `error`, `weight_grad` or `bias_grad`, that part is left out.
 * `space` is memory for the arranged weights or the parts of WG's sum. `more` and `total` are those of
 * `neuron_backward`. */
int whole_backward(const layer *l, const void *grad, const void *membrane, const void *weight, int kind,
                   const void *source, const int32_t *counts, const float *more, float *total, void *grad_current,
                   void *error, float *weight_grad, float *bias_grad, float *space, int64_t *found, int threads) {
    const geometry *g = &l->forward, *back = &l->backward;
    const int is_half = (int)l->is_half;
    int64_t live = run_neurons(l, grad, membrane, counts, more, total, grad_current, bias_grad, found + 2, threads);
    if (live < 0) return 1;
    found[0] = error && is_sparse(live, back, l->gradient_limit);
    const target to = {NULL, NULL, 1, 1, error, NULL, is_half, NULL, NULL, NULL};
    if (found[0] && (arranged(l, weight, 1, space, threads) ||
                     gather(back, is_half ? HALVES : FLOATS, grad_current, (weights){space, is_half}, &to, threads)))
        return 1;
    return weight_grad && (synapse_scatter(g, kind, source, grad_current, is_half, space, l->chunks, threads) ||
                           collect(space, l->chunks, g->oc, g->c, g->kh * g->kw, weight_grad, threads));
}
