"""How a board joins: its line, the installer that the line downloads, and the ports that are open for it."""
