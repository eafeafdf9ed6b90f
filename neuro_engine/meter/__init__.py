"""Counts any torch module as the engines would count its converted network, without changing what it computes.

`recorder` wraps the module's forward methods, and sees each torch function that they call. `origins` follows where each
tensor comes from. `products`, `composites` and `neurons` recognise the functions and layers that cost something. A
`forward_pass` collects them with the `counters`, and writes a trace. A `batch` joins the passes on the same examples.
`coverage` says what is missing from the trace. `input_kinds` and `spike_counts` tell spikes, numbers of spikes and
values apart. `step` counts a run's step, with the `other_modules` that it calls.
"""
