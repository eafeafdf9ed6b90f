"""Cases in which the papers expect a part of their method to matter."""
