"""Central training of teachers and students."""
