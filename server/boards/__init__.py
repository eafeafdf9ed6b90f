"""How a board joins: its invitation, the installer that it downloads, and the ports that are open for it."""
