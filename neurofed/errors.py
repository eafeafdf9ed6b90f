"""All errors of NeuroFed, as one tree, each with its exit code.

    NeuroFedError                      1
      ConfigError                     10   a value is wrong or unknown
        UnknownNameError              11   a workload, preset, codec or strategy that is not installed
        UnknownChipError              12   a chip that is neither shipped nor a file
        UnknownSettingError           13   a setting the workload does not have
        ExampleError                  14   examples that do not fit a user's module
      LinkError                       20   the network between worker, aggregator and user
        AddressInUseError             21
        UnreachableError              22
        VersionMismatchError          23
        NameInUseError                24   another worker holds the name
        LeftFederationError           25   the aggregator asked the worker to leave
      RunError                        30   a run failed
        NotEnoughWorkersError         31
        RunNotFoundError              32
        CheckpointError               33   no checkpoint is readable
        RunFailedError                34   the run ended with an error on the aggregator
        StoppedError                  35   a user stopped the run
        RunStateError                 36   the run's state does not allow the request
        StorageError                  37   the disk is full, read-only or broken
        UnfinishedModelError          38   the final head refit has failed, so the run has no model
      DataError                       40   malformed data
        ManifestError                 41   tensors that do not match the model
        UpdateError                   42   an update that cannot be aggregated
        DamagedError                  43   data damaged during the transfer
      SecurityError                   50   identity and secrets
        CredentialsError              51   a key, certificate or token file that cannot be used
        UntrustedError                52   the two sides do not trust each other, or one speaks plain text
        AccessError                   53   the certificate does not allow the call
        TokenError                    54   the join token is not valid
      MachineError                    60   a problem of this machine
        UnfitError                    61   `neurofed doctor` found a problem, or a GPU is missing
        EngineError                   62   no container engine, or it refused the request

`docs/errors.md` has a line for each; a test keeps the two equal.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable


class NeuroFedError(Exception):
    """Base of all errors. The text says what was expected, what was got and what to do."""

    exit_code = 1


class ConfigError(NeuroFedError):
    """A value is wrong."""

    exit_code = 10


class UnknownNameError(ConfigError):
    """A name that is not installed."""

    exit_code = 11


class UnknownChipError(ConfigError):
    """A chip that is neither shipped nor a readable file."""

    exit_code = 12


class UnknownSettingError(ConfigError):
    """A setting that the workload does not have."""

    exit_code = 13


class ExampleError(ConfigError):
    """Examples that do not fit a user's module.

    Args:
        cause: what is wrong, and what to do. A worker tells it to the aggregator, so it has no value of local data.
        evidence: the example and its value, for the owner of the data.
    """

    exit_code = 14

    def __init__(self, cause: str, evidence: str = "") -> None:
        super().__init__(f"{cause} ({evidence})" if evidence else cause)
        self.cause = cause


class LinkError(NeuroFedError):
    """The network between worker, aggregator and user."""

    exit_code = 20


class AddressInUseError(LinkError):
    """The address to listen on is taken."""

    exit_code = 21


class UnreachableError(LinkError):
    """No aggregator answers at the address."""

    exit_code = 22


class VersionMismatchError(LinkError):
    """Worker and aggregator use different versions of the protocol."""

    exit_code = 23


class NameInUseError(LinkError):
    """Another connected worker has the same name."""

    exit_code = 24


class LeftFederationError(LinkError):
    """The aggregator asked the worker to leave."""

    exit_code = 25


class RunError(NeuroFedError):
    """A run failed."""

    exit_code = 30


class NotEnoughWorkersError(RunError):
    """Fewer workers joined than the run needs."""

    exit_code = 31


class RunNotFoundError(RunError):
    """No run of that name."""

    exit_code = 32


class CheckpointError(RunError):
    """No checkpoint is readable."""

    exit_code = 33


class RunFailedError(RunError):
    """The run ended with an error on the aggregator."""

    exit_code = 34


class StoppedError(RunError):
    """A user stopped the run."""

    exit_code = 35


class RunStateError(RunError):
    """The run's state does not allow the request, or another process is writing to the run."""

    exit_code = 36


class StorageError(RunError):
    """The disk is full, read-only or broken. Existing files are undamaged."""

    exit_code = 37


class UnfinishedModelError(RunError):
    """A run has done its rounds, but its final head refit has failed, and it has no other model."""

    exit_code = 38


class DataError(NeuroFedError):
    """Malformed data."""

    exit_code = 40


class ManifestError(DataError):
    """Tensors that do not match the declared names, shapes or types."""

    exit_code = 41


class UpdateError(DataError):
    """An update that cannot be aggregated: not finite, or out of range."""

    exit_code = 42


class DamagedError(DataError):
    """Data damaged during the transfer. It is sent again."""

    exit_code = 43


class PrivateError(DataError):
    """A task on a worker's local data failed. The message reveals nothing about the data."""

    exit_code = 44


class SecurityError(NeuroFedError):
    """Identity and secrets."""

    exit_code = 50


class CredentialsError(SecurityError):
    """A key, certificate or token file that cannot be used: missing, malformed, expired, or readable by others."""

    exit_code = 51


class UntrustedError(SecurityError):
    """One side does not trust the other's certificate, or only one side uses TLS."""

    exit_code = 52


class AccessError(SecurityError):
    """The certificate has the wrong role or name, or is revoked. Or the other side is another user of this machine."""

    exit_code = 53


class TokenError(SecurityError):
    """The join token is not valid: unknown, expired, used with another key, or for another name."""

    exit_code = 54


class MachineError(NeuroFedError):
    """A problem of this machine."""

    exit_code = 60


class UnfitError(MachineError):
    """`neurofed doctor` found a problem that keeps a worker from running, or this machine lacks the chosen GPU."""

    exit_code = 61


class EngineError(MachineError):
    """No container engine answers, or it refused the request."""

    exit_code = 62


def by_exit_code(exit_code: int) -> type[NeuroFedError] | None:
    """The error class with an exit code; None for other numbers."""
    kinds = [NeuroFedError]
    for kind in kinds:
        kinds += kind.__subclasses__()
    return next((kind for kind in kinds if kind.exit_code == exit_code), None)


def nearest(got: str, known: Iterable[str]) -> str:
    """The end of an error message: the most similar known name, and all known names.

    Args:
        got: the unknown name.
        known: the valid names.

    Returns:
        For example `did you mean 'core20_28nm'? (known: core20_28nm, single_core)`.
    """
    names = sorted(known)
    hint = f"did you mean {close!r}? " if (close := find_nearest(got, names)) else ""
    return f"{hint}(known: {', '.join(names) or 'none'})"


def find_nearest(got: str, known: Iterable[str]) -> str:
    """The known name that is most similar to an unknown one; empty if none is."""
    names = sorted(set(known))
    parts = [name for name in names if got in re.split(r"[-_.]", name) or (len(got) > 2 and name.startswith(got))]
    close = parts if len(parts) == 1 else difflib.get_close_matches(got, names, n=1, cutoff=0.65)
    return close[0] if close else ""
