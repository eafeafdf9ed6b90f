"""Flower mods of the worker's ClientApp. Each wraps the handlers, so that no handler has to remember it.

privacy        refuses tasks that would read examples without noise, and hides the text of errors
plain_flower   lets Flower's own strategies drive the worker
codec          decodes the global model, and encodes the update
masking        masks updates and sums for secure aggregation
"""
