"""Who is there, who drops out, and what a population's file may say."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neurofed.errors import ConfigError
from neurofed.simulation.population import Population, read


def _of(count=4, seed=0, chips=("a",), **data):
    return Population(count, chips, seed, data)


def test_without_a_description_everybody_is_always_there_with_the_chips_in_turn():
    population = Population(3, ["a", "b"], 0)
    assert [client.chip for client in population.clients] == ["a", "b", "a"]
    assert [client.name for client in population.clients] == ["worker-0", "worker-1", "worker-2"]
    assert population.always_available
    assert population.compute_stay_s(population.clients[0], 1e9) == math.inf


def test_groups_take_turns_by_their_counts():
    population = _of(5, clients=[{"count": 2, "chip": "x"}, {"chip": "y", "link_bytes_per_s": 7}])
    assert [client.chip for client in population.clients] == ["x", "x", "y", "x", "x"]
    assert [client.link_bytes_per_s for client in population.clients] == [0, 0, 7, 0, 0]


def test_windows_repeat_after_a_period_and_go_on_over_its_end():
    population = _of(1, period_s=100.0, clients=[{"online": [[80, 120]]}])
    (client,) = population.clients
    assert client.windows == ((0.0, 20.0), (80.0, 100.0))
    assert [population.compute_stay_s(client, t) for t in (0, 19, 20, 79, 80, 99, 180, 219)] == [
        20,
        1,
        0,
        0,
        20,
        1,
        20,
        1,
    ]


def test_the_next_arrival_is_in_this_period_or_the_next():
    population = _of(1, period_s=100.0, clients=[{"online": [[30, 40]]}])
    assert population.find_next_arrival_s(0) == 30
    assert population.find_next_arrival_s(35) == 130
    assert population.find_next_arrival_s(230) == 330
    assert _of(1, clients=[{"online": [[30, 40]]}]).find_next_arrival_s(30) == math.inf


@pytest.mark.slow
@given(st.floats(0, 1e5), st.floats(0, 1e4))
def test_a_shifted_window_is_as_long_as_it_was(now_s, shift_s):
    population = _of(1, period_s=1000.0, clients=[{"online": [[0, 300]], "shift_s": shift_s}])
    (client,) = population.clients
    assert sum(end - begin for begin, end in client.windows) == pytest.approx(300)
    assert 0 <= population.compute_stay_s(client, now_s) <= 300 + 1e-6


@pytest.mark.slow
def test_dropouts_depend_on_the_seed_the_round_and_the_client_and_come_as_often_as_said():
    population, other = _of(1000, 1, clients=[{"dropout": 0.1}]), _of(1000, 2, clients=[{"dropout": 0.1}])
    dropped = [population.drops_out(client, 3) for client in population.clients]
    assert dropped == [population.drops_out(client, 3) for client in population.clients]
    assert dropped != [other.drops_out(client, 3) for client in other.clients]
    assert dropped != [population.drops_out(client, 4) for client in population.clients]
    assert 60 <= sum(dropped) <= 140  # 100 expected, four standard deviations are 38


def test_a_file_with_a_trace_is_read(tmp_path):
    (tmp_path / "t.csv").write_text("0,10,20\n2,5,6\n0,30,40\n")
    (tmp_path / "p.toml").write_text('trace = "t.csv"\n[[clients]]\nonline = [[1, 2]]\nshift_s = 0.5\n')
    population = Population(3, ["a"], 0, read(tmp_path / "p.toml"))
    assert population.clients[0].windows == ((10.0, 20.0), (30.0, 40.0))
    assert population.clients[2].windows == ((5.0, 6.0),)
    ((begin, end),) = population.clients[1].windows
    assert 0.5 <= begin <= 1.5
    assert end - begin == pytest.approx(1)
    assert [client.index for client in population.list_available(12)] == [0]


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("[[clients]]\ndropout = 2", "dropout: expected a number from 0 to 1"),
        ("[[clients]]\ndropout = -0.1", "dropout: expected a number from 0 to 1"),
        ("[[clients]]\ncount = 0", "count: expected a whole number"),
        ("[[clients]]\ncount = true", "count: expected a whole number from 1 to 1000000, got True"),
        ("[[clients]]\ncount = 99999999999", "count: expected a whole number"),
        (f"period_s = 1{'0' * 400}", "period_s: expected 0 or a number from 0.001 to 1e"),
        ("clients = []", "expected at least one table"),
        ("windows = 3", "windows: expected a table"),
        ("[[clients]]\nshift_s = 1e308", "shift_s: expected a number from 0 to"),
        ("[[clients]]\nlink_bytes_per_s = 1e-320", "link_bytes_per_s: expected 0 or a number from"),
        ("[[clients]]\nonline = [[1e300, 2e300]]", "online: expected pairs"),
        (f"[[clients]]\nonline = [[0, 1{'0' * 400}]]", "online: expected pairs"),
        ("[[clients]]\nonline = [[3, 1]]", r"online: expected pairs \[BEGIN_S, END_S\] with BEGIN_S before END_S"),
        ("[[clients]]\nonline = [3]", "online: expected pairs"),
        ("[[clients]]\nchip = 3", "chip: expected a name"),
        ("[[clients]]\nspeed = 3", "unknown entry 'speed'"),
        ("clients = 100", r"expected at least one table \[\[clients\]\], got clients = 100"),
        ("[clients]\ncount = 3", r"expected at least one table \[\[clients\]\]"),
        ("period = 3", "unknown entry 'period'"),
        ("period_s = inf", "period_s: expected 0 or a number from 0.001 to 1e"),
        ("trace = 'none.csv'", "none.csv"),
        ("a = = b", "population"),
    ],
)
def test_what_is_wrong_with_a_file_is_told(tmp_path, text, told):
    (tmp_path / "p.toml").write_text(text)
    with pytest.raises(ConfigError, match=told):
        Population(2, ["a"], 0, read(tmp_path / "p.toml"))


def test_clients_of_a_trace_that_the_run_lacks_are_counted(tmp_path, caplog):
    (tmp_path / "t.csv").write_text("End;Client;Start\n2,5;0;1\n9;7;1\n")
    (tmp_path / "p.toml").write_text('trace = "t.csv"')
    assert Population(2, ["a"], 0, read(tmp_path / "p.toml")).clients[0].windows == ((1, 2.5),)
    assert "1 clients of the trace are not used" in caplog.text


def test_a_bad_line_of_a_trace_is_told_by_its_number(tmp_path):
    (tmp_path / "t.csv").write_text("0,1,2\nx,1,2\n")
    (tmp_path / "p.toml").write_text('trace = "t.csv"')
    with pytest.raises(ConfigError, match="line 2"):
        read(tmp_path / "p.toml")
