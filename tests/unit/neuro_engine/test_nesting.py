import json
import tomllib
import tracemalloc

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from neuro_engine.nesting import MAX_DEPTH, parse_json, parse_toml

REFUSAL = "^it is nested too deeply: expected at most 64 levels of lists and tables$"
TOML_OF_DEPTH = {
    "dotted key": lambda depth: "a." * (depth - 1) + "b = 1",
    "quoted keys": lambda depth: "\"a=#\" . 'b]' ." * ((depth - 1) // 2) + "c." * ((depth - 1) % 2) + "d = 1",
    "header": lambda depth: "[" + "a." * (depth - 2) + "b]",
    "arrays": lambda depth: "a = " + "[\n" * (depth - 1) + "]" * (depth - 1),
    "inline tables": lambda depth: "a = " + "{a = " * (depth - 1) + "1" + "}" * (depth - 1),
    "all kinds": lambda depth: "[[" + "a." * 20 + "a]]\n" + "b." * (depth - 25) + "b = [{c = 1}]",
}


@pytest.mark.parametrize("kind", TOML_OF_DEPTH)
def test_toml_is_read_up_to_the_limit(kind):
    text = TOML_OF_DEPTH[kind](MAX_DEPTH)
    assert parse_toml(text) == tomllib.loads(text)
    with pytest.raises(ValueError, match=REFUSAL):
        parse_toml(TOML_OF_DEPTH[kind](MAX_DEPTH + 1))


@pytest.mark.parametrize("kind", TOML_OF_DEPTH)
def test_deep_toml_is_refused_with_little_memory(kind):
    text = TOML_OF_DEPTH[kind](6000)  # Python's parser needs 150 MB for such a key
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match=REFUSAL):
            parse_toml(text)
        assert tracemalloc.get_traced_memory()[1] < 20_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "line",
    [
        'a = "\\"DEEP\\\\"',
        "a = ['C:\\', 'DEEP']",
        'a = """\n"" \\""" DEEP\n"""""',
        "a = '''it's\nDEEP'''''",
        "# it's \"DEEP",
        "a = [" + "1.5, " * 100 + "]",
    ],
)
def test_strings_and_comments_of_toml_neither_nest_nor_hide_a_key(line):
    text = line.replace("DEEP", "[{a." * 100) + "\n"
    assert parse_toml(text) == tomllib.loads(text)
    with pytest.raises(ValueError, match=REFUSAL):
        parse_toml(text + "b." * 100 + "b = a value that the parser would refuse")


@settings(max_examples=40, deadline=None, derandomize=True)
@given(st.lists(st.text('[]{}"\\ä', max_size=4), min_size=1, max_size=3), st.booleans())
def test_json_is_read_up_to_the_limit_whatever_its_strings_hold(strings, as_bytes):
    def write(value):
        text = json.dumps(value, ensure_ascii=False)
        return text.encode() if as_bytes else text

    value = strings
    for level in range(MAX_DEPTH - 1):
        value = {strings[0]: value} if level % 2 else [*strings, [], value]
    assert parse_json(write(value)) == value
    with pytest.raises(ValueError, match=REFUSAL):
        parse_json(write([value]))


def test_json_that_never_closes_is_refused():
    with pytest.raises(ValueError, match=REFUSAL):
        parse_json("[" * 100_000)
