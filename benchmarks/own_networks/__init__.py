"""Users' own spiking networks in `federate`, against the loop that they would write without it."""
