"""`neurofed use`: the model that the boards predict with."""

from __future__ import annotations

import json

import click

from neurofed.cli.options import address_option, json_option, security_options
from neurofed.client import AggregatorClient
from neurofed.events.summary import one_line
from neurofed.options.model_choice import split_model_choice
from neurofed.report.in_use import describe_missing, model_in_use_to_dict
from neurofed.security.options import Security
from neurofed.v1.control_pb2 import ModelInUse


@click.command()
@click.argument("model", required=False, metavar="[RUN[@ROUND|@best]]")
@click.option("--unpin", metavar="DATA|RUN", help="End the pin of this data name, or of this run's model.")
@address_option
@security_options
@json_option
def use(model: str | None, unpin: str | None, address: str, security: Security, as_json: bool) -> None:
    """Show or choose the deployed model of each data name. The workers predict with this model.

    With RUN, the workers follow this run: they get its newest model, until a later run takes over. With RUN@ROUND or
    RUN@best, that model is pinned: the workers keep it while training goes on. `neurofed models RUN` lists the rounds.
    """
    if model is not None and unpin is not None:
        raise click.UsageError("give either a model or --unpin, not both")
    with AggregatorClient(address, security) as client:
        if model is not None:
            client.choose_model(*split_model_choice(model))
        if unpin is not None:
            client.unpin_model(unpin)
        models = client.models_in_use()
    if as_json:
        click.echo(json.dumps([model_in_use_to_dict(entry) for entry in models]))
        return
    for entry in models:
        click.echo(one_line(_format_line(entry), 400))
        if entry.missing:
            click.echo(f"warning: {describe_missing(one_line(entry.run_id))}", err=True)
    if not models:
        click.echo("no model is deployed yet: wait until a run has finished its first round", err=True)


def _format_line(model: ModelInUse) -> str:
    state = f"pinned; without the pin: {model.followed_run_id}@{model.followed_round}" if model.pinned else "not pinned"
    return f"{model.data or 'no local data'}: {model.run_id}@{model.round} ({state})"
