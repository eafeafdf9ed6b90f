"""`neurofed estimate`: what a run will cost."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Any

import click

from neurofed import units
from neurofed.api.memory_check import require_memory
from neurofed.cli.data.choice import choose_demo_preset, choose_workload_of_preset
from neurofed.cli.ignored import warn_of_no_effect, warn_of_settings
from neurofed.cli.numbers import FloatRange
from neurofed.cli.options import RunCommand, json_option, pop_chip, run_option, run_options, to_spec
from neurofed.cli.run_file import merge_settings, run_file_argument
from neurofed.errors import ConfigError
from neurofed.options import spec
from neurofed.v1.control_pb2 import RunSpec

_MODELLED = ("workload", "preset", "workers", "rounds", "seed", "chip", "codec", "local_steps")
_RATE = FloatRange(0.001, 1e6)
_BYTES_PER_MBIT = 125_000


@click.command(cls=RunCommand)
@run_file_argument
@run_options
@run_option("chip", help="Chip to emulate, or its TOML file.")
@run_option("data", help="A run on local data cannot be estimated. The error says how to get its cost.")
@click.option("--upload-mbit-s", type=_RATE, help="Rate of a worker's link to the aggregator. Default: the chip's.")
@click.option("--download-mbit-s", type=_RATE, help="Rate in the other direction. Default: the chip's.")
@click.option("--shared-link", is_flag=True, help="All workers share one such link, such as a DSL line.")
@json_option
def estimate(
    run_file: dict[str, str],
    upload_mbit_s: float | None,
    download_mbit_s: float | None,
    shared_link: bool,
    as_json: bool,
    **options: Any,
) -> None:
    """Model the traffic, chip time and energy of a run before it starts.

    Takes the options and run files of `neurofed submit`. Does one training step on this machine. All workers train all
    layers in each round. Repeated rounds, evaluation by workers and secure aggregation cost more, and are not included.
    """
    options["settings"] = merge_settings(run_file, options["settings"])
    options |= choose_workload_of_preset(options)
    options |= choose_demo_preset(options)
    options["chip"] = pop_chip(options)
    if options["data"]:
        raise ConfigError(
            "--data: cannot estimate a run on local data, because its cost depends on the number of examples and on "
            "their spikes: train with --rounds 1, whose report has the cost of a round"
        )
    run = to_spec(options)
    _warn_of_unmodelled(run)
    from workloads import registry

    require_memory(run, registry.resolve_settings(run), 1, ("cpu",))
    from worker.estimate import LinkRates
    from worker.estimate import estimate as compute

    up, down = (rate and rate * _BYTES_PER_MBIT for rate in (upload_mbit_s, download_mbit_s))
    cost = compute(run, LinkRates(up, down, shared_link))
    if as_json:
        click.echo(json.dumps(asdict(cost)))
        return
    click.echo(f"{cost.rounds} rounds of {cost.workers} workers, modelled")
    click.echo(f"traffic    {units.data(cost.traffic_bytes)}, model {units.data(cost.model_bytes)}")
    click.echo(f"chip time  {units.duration(cost.emulated_s)}, with the workers' links; the emulation takes longer")
    click.echo(f"link time  {units.duration(cost.link_s)}, without the first download of a backbone")
    click.echo(f"energy     {units.energy(cost.energy_j)}, chips and DRAM")


def _warn_of_unmodelled(run: RunSpec) -> None:
    """Name the options that the estimate leaves out, also those of a run file."""
    for name, option in spec.OPTIONS.items():
        if name not in _MODELLED and getattr(run, name) != option.default:
            prefix = "--no-" if option.default is True else "--"
            warn_of_no_effect(prefix + option.key, "on the estimate")
    for kind in spec.CHOICES:
        if kind not in _MODELLED:
            for key in sorted(spec.settings_of(run, kind)):
                warn_of_no_effect(f"{kind}.{key}", "on the estimate")
    warn_of_settings(run)
