"""Follow a run in the terminal."""

from __future__ import annotations

from collections.abc import Iterable

import click

from neurofed.cli.live.reconnect import ReconnectingEvents
from neurofed.client import AggregatorClient
from neurofed.errors import UnreachableError
from neurofed.events.fold import advance
from neurofed.events.merging import has_merged_rounds
from neurofed.report.gain import summarize_bursts
from neurofed.v1.monitor_pb2 import Event, Snapshot


def follow_own_run(client: AggregatorClient, run_id: str, *, quiet: bool = False) -> Snapshot:
    """Show a run that this command started, until it ends.

    Args:
        client: the aggregator.
        run_id: the run; empty means the newest.
        quiet: print nothing.

    Returns:
        The run as it ended.

    Raises:
        UnreachableError: if the connection breaks before the run has ended.
    """
    snapshot = Snapshot()
    if quiet:
        for event in client.watch(run_id):
            snapshot = advance(snapshot, event)
        return snapshot
    try:
        return show_events(client.watch(run_id), snapshot)
    except UnreachableError as error:
        raise UnreachableError(f"{error}: continue the run with --resume {snapshot.run_id}") from None


def follow_any_run(client: AggregatorClient, run_id: str, give_up_after_s: float | None) -> Snapshot:
    """Show any run until it ends, and reconnect if the aggregator restarts.

    Args:
        client: the aggregator.
        run_id: the run; empty means the newest.
        give_up_after_s: how long to try to reconnect; None means without limit.

    Returns:
        The run as it ended.

    Raises:
        UnreachableError: if the first connection fails, or if a broken one cannot be restored in time.
    """
    start = fetch_start(client, run_id)
    feed = ReconnectingEvents(
        client.watch,
        start.run_id or run_id,
        on_lost=print_connection_state,
        give_up_after_s=give_up_after_s,
        first_seq=start.seq,
    )
    return show_events(feed, start)


def fetch_start(client: AggregatorClient, run_id: str) -> Snapshot:
    """Where a monitor begins: at the present state of a long run, and before the first event of any other."""
    snapshot = client.snapshot(run_id)
    return snapshot if has_merged_rounds(snapshot) else Snapshot()


def show_events(events: Iterable[Event], snapshot: Snapshot) -> Snapshot:
    """Fold events into a snapshot and show it: a live table on a terminal, plain lines elsewhere."""
    from neurofed.cli.console import TextConsole
    from neurofed.cli.live.run_tables import LiveView, render_final_table
    from neurofed.cli.score_tables import print_summary
    from neurofed.report.lines import select_terminal_notes

    console = TextConsole()
    with LiveView(console) as view:
        for event in events:
            if event.seq == 1:  # after a power cut, all events may follow again
                snapshot.Clear()
            snapshot = advance(snapshot, event)
            view.update(snapshot)
    if not view.prints_rounds:  # the live table is gone
        notes = select_terminal_notes(snapshot, snapshot.notes)
        for line in (*notes, *(burst["text"] for burst in summarize_bursts(snapshot)[-1:])):
            click.echo(line)
    if snapshot.rounds or snapshot.initial_metrics or snapshot.HasField("hand_over"):
        if not view.prints_rounds:
            console.print(render_final_table(snapshot))
        print_summary(snapshot, console)
    return snapshot


def print_connection_state(why: str) -> None:
    """Print that the connection is lost, or, if `why` is empty, that it is restored."""
    click.echo(f"neurofed: connection lost, reconnecting: {why}" if why else "neurofed: connection restored", err=True)
