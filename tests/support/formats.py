"""Marks the tests that belong to a format of labels, so that all others pass after its file is deleted."""

import importlib.util

import pytest

from workloads.data.private import formats


def of_format(*modules):
    """The test must fail if one of these modules of `formats` is missing. So a misspelt name cannot hide a test."""
    missing = [name for name in modules if not importlib.util.find_spec(f"{formats.__name__}.{name}")]
    return pytest.mark.xfail(bool(missing), reason=f"needs the format {', '.join(missing)}", strict=True)


def case_of(module, *values):
    """One case of a parametrized test, which belongs to a format."""
    return pytest.param(*values, marks=of_format(module))
