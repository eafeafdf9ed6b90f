"""The names of everything in the folder of a run, `runs/RUN`. `FORMATS.md` describes each format."""

import re
from typing import Final

EVENTS_FILE: Final = "events.jsonl"
"""The events, from which all other data is made."""
SNAPSHOT_FILE: Final = "snapshot.cache"
"""What the beginning of a long event log says. It can be deleted."""
REPORT_FILE: Final = "report.json"
REPORT_PAGE: Final = "report.html"
SIMULATION_FILE: Final = "simulation.json"
"""The clients of a simulated run, and their failures."""
MODULE_FILE: Final = "module.safetensors"
"""The `state_dict` of a user's module after the newest round, if the workload is not installed."""
PRIVACY_KEY_FILE: Final = "privacy.key"
SPENDING_FILE: Final = "privacy-spent.safetensors"
"""What a run with `--privacy dp-examples` has asked its workers to spend, with the rounds that were interrupted."""

CHECKPOINTS_FOLDER: Final = "checkpoints"
FROZEN_FOLDER: Final = "frozen"
"""Files that travel by digest, such as a pretrained backbone."""
STATE_FOLDER: Final = "state"
"""A folder for each local or simulated worker, with what it keeps between rounds."""
BASELINES_FOLDER: Final = "baselines"
"""The states of the baselines. It exists until they are complete."""
SAMPLES_FOLDER: Final = "samples"
CAPTIONS_FOLDER: Final = "captions"
LOGS_FOLDER: Final = "logs"


def is_fetched(path: str) -> bool:
    """Whether a client may get the file with this path in a run's folder. Hidden files are unfinished."""
    folders = "|".join((CHECKPOINTS_FOLDER, FROZEN_FOLDER, SAMPLES_FOLDER))
    is_in_folder = re.fullmatch(f"({folders})/[A-Za-z0-9][A-Za-z0-9._-]{{0,199}}", path) is not None
    return is_in_folder or path in (EVENTS_FILE, SIMULATION_FILE, MODULE_FILE)
