"""Learning for months: what helps against forgetting, which examples are new, and when a board may train."""
