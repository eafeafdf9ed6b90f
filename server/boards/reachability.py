"""The address that boards call, or what the owner must change before they can."""

from __future__ import annotations

from collections.abc import Sequence

from neurofed.link.addresses import join_address, split_address
from neurofed.security.options import is_loopback
from neurofed.system.deployment import read_deployment

_WILDCARD_HOSTS = ("0.0.0.0", "::", "")  # noqa: S104 (compared, not bound)
_ADVICE_BY_DEPLOYMENT = {
    "compose": (
        "Add `NEUROFED_PUBLIC_HOST=NAME` to deploy/.env, where NAME is this machine's name or address in the "
        "boards' network. Then run `docker compose up --detach --wait` in the root of the clone."
    ),
    "kubernetes": (
        "The manifests publish no port. Publish the aggregator's ports 9050 to 9052, allow them in its network policy, "
        "and give it --public-address and a certificate for that host."
    ),
}
TLS_ADVICE = (
    "Make certificates with `neurofed provision init pki --host NAME`, where NAME is this machine's name or address in "
    "the boards' network. Then start the aggregator with `neurofed server --listen 0.0.0.0:9050 --tls-dir pki/server`."
)


class UnreachableAggregatorError(Exception):
    """Boards cannot reach this aggregator. The text says what to change."""


def choose_public_address(listen: str, public: str | None, enrol_host: str, certified: Sequence[str]) -> str:
    """The `HOST:PORT` that boards call.

    Args:
        listen: the address of the aggregator's main port.
        public: its option --public-address.
        enrol_host: the host of its port for enrolment.
        certified: the hosts in its certificate. Boards check that they have called one of them.

    Raises:
        UnreachableAggregatorError: if there is none.
    """
    deployment_advice = _ADVICE_BY_DEPLOYMENT.get(read_deployment())
    if public:
        host, port = split_address(public)
    elif deployment_advice:
        raise UnreachableAggregatorError(deployment_advice)
    else:
        host, port = split_address(listen)
        if is_loopback(host):
            raise UnreachableAggregatorError(f"It listens only on {host}. Start it with --listen 0.0.0.0:{port}.")
        if is_loopback(enrol_host):
            raise UnreachableAggregatorError(f"It enrols only on {enrol_host}. Start it without --enrol-listen.")
        if host not in certified:
            host = next((name for name in certified if not is_loopback(name)), "")
    if is_loopback(host) or (public and host in _WILDCARD_HOSTS):
        advice = deployment_advice or "Give --public-address this machine's name or address in the boards' network."
        raise UnreachableAggregatorError(f"On a board, {host} is the board itself. {advice}")
    if host.lower() not in map(str.lower, certified):
        kept = "".join(f" --host {name}" for name in certified if not is_loopback(name))
        raise UnreachableAggregatorError(
            f"Its certificate lacks {host or 'the name that boards call'}. Run `neurofed provision issue pki server "
            f"--renew{kept} --host {host or 'NAME'}`, and give the aggregator the renewed folder pki/server."
        )
    return join_address(host, port)
