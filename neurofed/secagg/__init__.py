"""Secure aggregation (Bonawitz et al. 2017): the aggregator learns the sum of the workers' updates, but no single one.

This package has the common code of workers and aggregator. For each round, a worker u has two X25519 key pairs and a
random seed b_u. Updates are vectors of integers modulo 2^64. Two workers u < v compute a common secret s_uv, each from
its own private key and the other's public key. PRG is a random number generator with a key:

    1 keys      worker u       -> all           its public keys, and SHA-256 of b_u
    2 letters   worker u       -> each v        encrypted: v's share of u's masking key, and of b_u
    3 mask      worker u       -> aggregator    y_u = x_u + PRG(b_u) + sum over v > u of PRG(s_uv) - sum over v < u
    4 shares    t workers      -> aggregator    shares of b_u if y_u arrived, else shares of u's masking key

Any t of n shares give the secret. In the sum of all y_u, the masks of pairs cancel. If a worker is lost after step 2,
the aggregator computes its masks from its masking key. It removes the other masks with the seeds. It never gets both
secrets of the same worker.

    keystream    masks from keys
    keys         key pairs, common secrets, encryption
    shamir       secret sharing
    messages     the messages, as values and as bytes
    fixed_point  models as vectors of integers

The two sides are `worker.privacy.secagg` and `server.privacy.secagg`. `worker.privacy.secagg_app` and
`server.privacy.secagg_session` connect them by Flower's messages. `docs/privacy.md` describes the protection and its
limits.

Flower's SecAgg+ is not used, because in Flower 1.47 its masks come from a seed of only 32 bits.
"""
