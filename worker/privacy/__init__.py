"""What leaves the worker: masks, rounded metrics, and the worker's side of `--privacy dp-examples`.

secagg, secagg_app   secure aggregation
disclosure           the metrics that a worker may report
app                  dp-examples: checks the threshold, clips, adds noise, and withholds everything else
budget               records what is spent before it is sent, and keeps the owner's limit
cost                 the modelled cost, without the private examples

Under dp-examples, the worker trusts the aggregator with nothing but the total of a secure sum.
"""
