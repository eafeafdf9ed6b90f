"""Which stages the head refit of each classifier should read."""
