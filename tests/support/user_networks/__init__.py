"""Spiking networks of the size and in the styles that users write, for the tests and the benchmark of conversion.

Importing this package imports no library of neurons. To add a network, put it into a list of this package.
"""

from support.user_networks.network import UserNetwork
from support.user_networks.of_libraries import OF_LIBRARIES

__all__ = ["NETWORKS", "UserNetwork"]

NETWORKS: dict[str, UserNetwork] = {network.name: network for network in [*OF_LIBRARIES]}
