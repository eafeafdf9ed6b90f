"""Prints what the package needs at run time, a line each. Arguments: its pyproject.toml, then extras with commas."""

import sys
import tomllib
from pathlib import Path

project = tomllib.loads(Path(sys.argv[1]).read_text())["project"]
known, extras = project["optional-dependencies"], " ".join(sys.argv[2:]).replace(",", " ").split()
if unknown := set(extras) - set(known):
    sys.exit(f"extras: expected some of {', '.join(known)}, got {', '.join(sorted(unknown))}")
sys.stdout.write("\n".join([*project["dependencies"], *(line for extra in extras for line in known[extra])]) + "\n")
