"""Spiking networks of the size and in the styles that users write, for the tests and the benchmark of conversion.

Importing this package imports no library of neurons. To add a network, put it into a list of this package.
"""

from support.user_networks.by_hand import OF_PAPERS, PLAIN_LIF
from support.user_networks.network import UserNetwork
from support.user_networks.of_libraries import OF_LIBRARIES
from support.user_networks.of_tutorials import OF_TUTORIALS

__all__ = ["FURTHER", "NETWORKS", "UserNetwork"]

FURTHER = [*OF_PAPERS, *OF_TUTORIALS]
"""Twelve networks that were written before any of them was converted or timed."""
NETWORKS: dict[str, UserNetwork] = {network.name: network for network in [*OF_LIBRARIES, PLAIN_LIF, *FURTHER]}
