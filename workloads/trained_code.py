"""Chooses the code for a model of a user's package: the code that trained it, or none.

A model names its code by the digest of `neurofed.plugin_source`. If the installed package has another digest, the model
uses this machine's copy from `workloads.saved_code`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from importlib.metadata import EntryPoint
from typing import Any, Final

from neurofed import plugins
from neurofed.errors import ConfigError, DataError
from neurofed.plugin_source import find_package_folders
from workloads import registry
from workloads.base import Workload
from workloads.notices import warn_once
from workloads.plugin import Plugin
from workloads.saved_code import SavedCode, find_saved_code
from workloads.saved_import import get_importer

OVERRIDE_VARIABLE: Final = "NEUROFED_USE_INSTALLED_CODE"
"""With the value 1, each model runs with the installed package."""
_OVERRIDE_ADVICE: Final = f"set {OVERRIDE_VARIABLE}=1 to accept the answers of the installed code"
_SHOWN_DIGITS: Final = 8


@dataclass(frozen=True, slots=True)
class TrainedCode:
    """The code of a model on this machine.

    Attributes:
        workload: reads the model's settings. Only the result of `require` may run the model.
        digest: what a file or a deployment of the model records. Empty for a built-in workload or a script's.
        note: tells the user that the workload is a saved copy.
        refusal: why the model cannot run here. `workload` is then the installed one.
    """

    workload: Workload[Any]
    digest: str
    note: str = ""
    refusal: str = ""

    def require(self) -> Workload[Any]:
        """The workload that runs the model. Raises `ConfigError` if this machine lacks it."""
        if self.refusal:
            raise ConfigError(self.refusal)
        if self.note:
            warn_once(self.note)
        return self.workload

    @contextmanager
    def provide(self) -> Iterator[None]:
        """Context manager: the workload's name means `workload`. If other code fails, the error is the `refusal`."""
        try:
            with registry.provide(self.workload):
                yield
        except ConfigError as error:
            if self.refusal:
                raise ConfigError(self.refusal) from error
            raise


def get_training_digest(name: str) -> str:
    """The digest of the code with which this process trains a workload. Empty if it is built in, or a script's."""
    code = plugins.describe_code(registry.GROUP, name)
    return code.sha256 if code and registry.is_installed(registry.load(name)) else ""


def find_other_digest(name: str, digest: str) -> str:
    """`digest` if it names another version of a workload than this process trains with. Otherwise it is empty."""
    is_other = digest and get_training_digest(name) and not plugins.has_code(registry.GROUP, name, digest)
    return digest if is_other else ""


def find_trained_code(name: str, digest: object) -> TrainedCode:
    """The code of a workload with a digest from a run, a model file or a task. Without one, it is the installed code.

    Raises:
        DataError: if `digest` is none.
        ConfigError: if the workload is not installed, or its copy cannot be imported.
    """
    if not isinstance(digest, str) or not re.fullmatch("([0-9a-f]{64})?", digest):
        raise DataError(f"expected a SHA-256 digest of the model's code, got {digest!r:.80}: export the model again")
    installed = plugins.describe_code(registry.GROUP, name) if digest else None
    provided = registry.get_provided()
    if installed is None or (provided and provided.name == name and not registry.is_installed(provided)):
        return TrainedCode(registry.load(name), digest)
    as_installed = plugins.has_code(registry.GROUP, name, digest)
    change = f"the package {installed.package} has changed since it trained this model"
    change += f" (source {digest[:_SHOWN_DIGITS]})"
    if not as_installed and os.environ.get(OVERRIDE_VARIABLE) == "1":
        warn_once(f"{change}, and {OVERRIDE_VARIABLE} is set, so the model may give other answers")
        return TrainedCode(registry.load(name), installed.sha256)
    point = registry.available()[name]
    if as_installed:
        workload = registry.load(name)
        # After an edit, a process may have some modules of each version
        is_in_doubt = installed.is_edited or plugins.may_have_other_code(point)
        saved = find_saved_code(point, digest) if is_in_doubt else None
        return TrainedCode(_import_workload(point, saved) if saved else workload, installed.sha256)
    if saved := find_saved_code(point, digest):
        note = f"{change}, so the model runs with the saved copy of its code"
        return TrainedCode(_import_workload(point, saved), saved.source.digest, note)
    remedy = f"install that version and use the model once, which saves a copy; or {_OVERRIDE_ADVICE}"
    return TrainedCode(registry.load(name), digest, refusal=f"{change}, and this machine has no copy of it: {remedy}")


def _import_workload(point: EntryPoint, saved: SavedCode) -> Workload[Any]:
    importer = get_importer(saved, find_package_folders(point)[0])
    try:
        workload: Workload[Any] = EntryPoint(point.name, importer.relocate(saved.target), point.group).load()
    except Exception as error:  # the user's code may raise anything
        raise ConfigError(
            f"cannot import the code that trained this model from {saved.path} ({type(error).__name__}: {error}): "
            f"restore what it needs, or {_OVERRIDE_ADVICE}"
        ) from error
    return workload.relocate(importer.relocate) if isinstance(workload, Plugin) else workload
