"""Runs the simulator's processes as actors on a Ray cluster.

The *driver* is the user's own process. It has the aggregator, the run's folder and the state of all clients. A process
on a node keeps only copies, so any of them can do any task, and a lost one loses nothing.

    on the driver   connection, executor, shipping
    on a node       actor, node, scratch
    on both         messages, client_state, parcels, user_code
"""
