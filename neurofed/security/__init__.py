"""Access control: certificates, roles, join tokens, revocation.

    options      the user's certificate files, and the rule when TLS is required
    file_names   the names of the files with credentials
    credentials  reads and checks certificates and keys for gRPC
    identity     role and name of a caller, from its certificate
    ca           signs certificates: the authority, and the issuer that renews those of workers
    expiry       when certificates expire, for alerts and metrics
    pki          the folder of `neurofed provision`
    tokens       one-time join tokens: the worker's file and the aggregator's store
    guard        the aggregator's check of every call
    local_users  which users of this machine are trusted on a port without certificates or tokens
    local_guard  applies that rule to gRPC's calls
    revocation   the list of revoked certificates

A worker exchanges its token for a certificate in `neurofed.link.enrolment`, and renews it in `neurofed.link.renewal`.
`docs/security.md` describes the protection and its limits.

Keys are on the curve P-256. Enrolment has its own port, because gRPC for Python cannot make client certificates
optional. If the revocation list cannot be read, the last valid list applies.
"""
