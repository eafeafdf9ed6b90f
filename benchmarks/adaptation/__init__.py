"""How well a continual run follows a changed scene."""
