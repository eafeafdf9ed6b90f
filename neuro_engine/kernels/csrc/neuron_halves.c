/* BP of neurons in half precision, where the channels fill their registers. That is the usual case of `neuron_backward`.
 * It can also take the gradient of a pool's output, which is then never spread over the map. */
#include "layer.h"

/* A task's pixels, and its memory. */
typedef struct {
    int64_t begin, count;
    const int64_t *windows; /* of the pool, for each of these pixels in a step */
    float *sums;            /* [steps or 1][2][c] */
    float *state, *total;   /* [c / LANES][count][LANES] */
} block;

/* The gradient of the membrane h, from that of its spikes, and from that of the membrane after the reset. With
 * `fuses`, it has the bits of `backward` in neuron.c, and of the GPU's kernel. */
INLINE vec find_membrane_gradient(const neuron *n, int fuses, vec h, vec ds, vec dv) {
    const vec phi = surrogate(above_threshold(h, n), n);
    if (fires_several(n)) return unfused((n->detach ? ds : ds - unfused(dv * n->drop)) * phi) + dv; /* rounds as neuron.py */
    vec through = n->reset == HARD ? unless_reaching(h, n->threshold, dv) : dv;
    if (!n->detach && n->reset != NONE) through -= unfused(dv * (n->reset == HARD ? h : splat(n->drop))) * phi;
    return (fuses ? ds * phi : unfused(ds * phi)) + through;
}

/* One register of channels, from channel i on, at step t. Its sums stay in registers. */
INLINE void run_strip(const neuron *n, int fuses, const spike_gradients *m, const block *b, int is_pooled, int64_t t,
                      int64_t i) {
    const int64_t c = m->c, from = (t * m->pixels + b->begin) * c + i, first = (m->constant ? 0 : t * m->pixels) + b->begin;
    const int64_t ahead = t ? -m->pixels * c : ((m->steps - 1) * m->pixels + b->count) * c; /* what is read next is far away */
    const int64_t shift = is_pooled ? m->pool->kh : 0; /* a window has 2 or 4 pixels */
    const half *grad = m->grad + (is_pooled ? (t * m->pixels >> shift) * c + i : from);
    float *sums = b->sums + (m->each_step ? t * 2 * c : 0) + i, *state = b->state + i * b->count;
    float *total = b->total + i * b->count;
    vec sum = load_float(sums), products = load_float(sums + c);
    for (int64_t p = 0; p < b->count; p++, state += LANES, total += LANES) {
        const half *by_spike = grad + (is_pooled ? b->windows[p] : p) * c;
        const int64_t at = from + p * c, to = (first + p) * c + i;
        __builtin_prefetch(m->membrane + at + ahead);
        __builtin_prefetch(by_spike + (ahead >> shift));
        vec h = load_half(m->membrane + at), ds = load_half(by_spike);
        if (is_pooled) ds = select_lanes(m->winners[(uint64_t)at / UNIT] >> (LANES < UNIT ? i % UNIT : 0), ds);
        const vec dh = find_membrane_gradient(n, fuses, h, ds, load_float(state));
        store_float(state, n->leak * dh);
        vec g = unfused(dh * n->gain);
        if (m->constant) store_float(total, g = g + load_float(total));
        if (m->constant && t) continue;
        g = store_rounded(m->grad_current, to, 1, LANES, g);
        sum += g;
        if (m->current) __builtin_prefetch(m->current + to + ahead), products += g * load_half(m->current + to);
        if (m->nonzeros) m->nonzeros[first + p] = (i ? m->nonzeros[first + p] : 0) + __builtin_popcount(nonzero_bits(g));
    }
    store_float(sums, sum), store_float(sums + c, products);
}

INLINE void run_block(const neuron n, int fuses, const spike_gradients m, const block b) {
    for (int64_t t = m.steps - 1; t >= 0; t--)
        for (int64_t i = 0; i < m.c; i += LANES)
            if (m.pool) run_strip(&n, fuses, &m, &b, 1, t, i);
            else run_strip(&n, fuses, &m, &b, 0, t, i);
}

/* `run_block` is faster where the compiler knows these settings. */
SEPARATE void run_known(neuron n, spike_gradients m, block b) {
    if (is_default(&n) && !m.current) {
        n.reset = HARD, n.detach = 1, n.surrogate = TRIANGLE, m.current = NULL;
        if (m.nonzeros && !m.constant) m.constant = 0, run_block(n, 0, m, b);
        else run_block(n, 0, m, b);
    } else if (n.surrogate == TRIANGLE && !fires_several(&n)) {
        n.surrogate = TRIANGLE, n.max_spikes = 1;
        run_block(n, 1, m, b);
    } else if (n.surrogate == ATAN && !fires_several(&n)) {
        n.surrogate = ATAN, n.max_spikes = 1;
        run_block(n, 1, m, b);
    } else {
        run_block(n, 1, m, b);
    }
}

/* sums [tasks][steps with `each_step`, or else 1][2][c] are those of `neuron_backward`. */
int halves_backward(const neuron *n, const spike_gradients *m, float *sums, int threads) {
    const int64_t most = block_pixels(m->c), of_task = (m->each_step ? m->steps : 1) * 2 * m->c;
    TEAM {
        float *state = scratch(2 * most * m->c * sizeof(float));
        failed = !state;
        for (int64_t task; !failed && (task = take(&counter)) * most < m->pixels;) {
            const int64_t begin = task * most, count = minimum(most, m->pixels - begin), w = m->pool ? m->pool->w : 1;
            int64_t windows[BLOCK_NEURONS / UNIT];
            for (int64_t p = 0, y = begin / w, x = begin % w; m->pool && p < count; p++) {
                windows[p] = (y >> (m->pool->kh - 1)) * (w / 2) + x / 2;
                if (++x == w) x = 0, y++;
            }
            memset(state, 0, (m->constant ? 2 : 1) * count * m->c * sizeof(float));
            memset(sums + task * of_task, 0, of_task * sizeof(float));
            run_known(*n, *m, (block){begin, count, windows, sums + task * of_task, state, state + count * m->c});
        }
        free(state);
    }
    return failed;
}
