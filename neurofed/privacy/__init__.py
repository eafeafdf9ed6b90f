"""Differential privacy that workers and the aggregator share. `docs/privacy.md` describes it.

accountant          epsilon of Gaussian noise
guarantee           what `--privacy dp-examples` promises, and the noise that keeps the promise
discrete_gaussian   a worker's secret noise
spending            the record of what has been spent
"""
