"""A board that runs unattended: certificates, the prediction port, cameras and alerts.

Each part is a module with its own `main`. The committed results are theirs:

PYTHONPATH=tests python -m drills.board.PART
"""
