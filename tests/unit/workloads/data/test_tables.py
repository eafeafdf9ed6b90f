"""Tables as spreadsheets, pandas and people write them give the same rows, or an error with line and cause."""

import pytest

from neurofed.errors import DataError
from workloads.data.tables import FILE, LABEL, SPLIT, Column, read_table, stream_table

TIMES = (Column("client", kind=int), Column("begin", "start", float), Column("end", kind=float))
PROSE = (FILE, Column("caption"))


@pytest.fixture
def read(tmp_path):
    def read(text, columns=(FILE, LABEL), encoding="utf-8", **options):
        (tmp_path / "t.csv").write_bytes(text.encode(encoding))
        return [tuple(row.values.values()) for row in read_table(tmp_path / "t.csv", columns, **options).rows]

    return read


@pytest.mark.parametrize(
    "text",
    [
        "a.jpg,cat\nb.jpg,dog",
        "```csv\ncat,a.jpg\ndog,b.jpg\n```",
        "a.jpg cat\nb.jpg  dog\n",
        "file,label\r\na.jpg,cat\r\n\r\nb.jpg,dog\r\n,\r\n",
        "sep=;\nFile Name;Class;\na.jpg;cat;\nb.jpg;dog;\n",
        "label\tsize\tpath\ncat\t1,5\ta.jpg\ndog\t2\tb.jpg",
        '"file", "label"\n"a.jpg", "cat"\n"b.jpg", "dog"',
        ",file,label\n0,a.jpg,cat\n1,b.jpg,dog\n",
        "Unnamed: 0,image,species\n7,a.jpg,cat\n3,b.jpg,dog\n",
        ",0,1\n0,a.jpg,cat\n1,b.jpg,dog\n",
        "0,a.jpg,cat\n1,b.jpg,dog\n",
        '"file" "label"\n"1" "a.jpg" "cat"\n"2" "b.jpg" "dog"\n',
        "id,filename,class_id,class\n1,a.jpg,0,cat\n2,b.jpg,1,dog\n",
        "My labels, 2024\nName,Zoë\n\nfile,label\na.jpg,cat\nfile,label\nb.jpg,dog\n",
        'file,note,label\na.jpg,"two\nlines, ""quoted""",cat\nb.jpg,,dog\n',
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_labels_in_any_form(read, text, encoding):
    assert read(text, encoding=encoding) == [("a.jpg", "cat"), ("b.jpg", "dog")]


def test_data_are_not_taken_for_titles(read):
    assert read("a.jpg,category\nb.jpg,image\n") == [("a.jpg", "category"), ("b.jpg", "image")]
    assert read("a, b.jpg;cat\nc, d.jpg;dog\n") == [("a, b.jpg", "cat"), ("c, d.jpg", "dog")]
    assert read("0,1,2\n", TIMES) == [(0, 1, 2)]


def test_an_optional_column_and_the_lines_of_rows(tmp_path):
    (tmp_path / "t.csv").write_text('Class,File\n"c\nat",a.jpg\n\ndog,b.jpg\n')
    table = read_table(tmp_path / "t.csv", (FILE, LABEL, SPLIT))
    assert table.titles == {"file": "File", "label": "Class"}
    assert [(row.line, row["file"], row["split"]) for row in table.rows] == [(2, "a.jpg", ""), (5, "b.jpg", "")]


@pytest.mark.parametrize(
    "text",
    [
        "1,0.5,10\n2,5,1500\n",
        "1;0,5;10\n2;5;1500,000\n;;\n",
        "1 0.5 10\n2.0 5 1.5e3\n",
        "Presence, in seconds\n\nwer,von,bis\n1, .5, 10\n,,\n2,5,1500,,\n",
        'end (s),Start [s],client\n10,"0,5",1\n1500,5,2\n',
        ",client,von,end\n0,1,0.5,10\n1,2,5,1500\n",
    ],
)
def test_numbers_in_any_form(read, text):
    assert read(text, TIMES) == [(1, 0.5, 10), (2, 5, 1500)]


def test_other_numbers_show_which_mark_is_decimal(read):
    assert read("1;0,5;1,250", TIMES) == read("1;0.5;1.250", TIMES) == [(1, 0.5, 1.25)]


@pytest.mark.parametrize(
    ("text", "columns", "message"),
    [
        ("file,a,b\nx.jpg,1,2", (FILE, LABEL), "line 1: no column has the title 'label': rename one of 'file', 'a'"),
        ("file,label,Label\nx.jpg,1,2", (FILE, LABEL), "line 1: two columns have the title 'label'"),
        ("x.jpg,1\ny.jpg,1,2", (FILE, LABEL), "line 2: expected 2 cells, got 3"),
        ("x.jpg,1\ny.jpg," + "a" * 200_000, (FILE, LABEL), "line 2: a cell has more than"),
        ('x.jpg,"cat\ny.jpg,dog', (FILE, LABEL), "line 1: a cell begins with a quotation mark that is not closed"),
        ('x.jpg,1\ny.jpg,"cat\nz.jpg,"dog', (FILE, LABEL), "line 2: a cell begins with a quotation mark"),
        ("client,begin,end\n1,0,5,10", TIMES, "line 2: expected 3 cells, got 4"),
        ('1,0,"1,250"', TIMES, "line 1: end '1,250' has two readings: write 1250 or 1.2500"),
        ("1;0;1.250", TIMES, "line 1: end '1.250' has two readings"),
        ("1,0,1\nclient,begin,end", TIMES, "line 2: expected a whole number for client, got 'client'"),
        ("1.5,0,1", TIMES, "line 1: expected a whole number for client, got '1.5'"),
        ("1,0,nan", TIMES, "line 1: expected a number for end, got 'nan'"),
        ("1,0,1\n2,0", TIMES, "line 2: expected a number for end, got nothing"),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) else "",
)
def test_a_doubtful_table_is_refused_with_line_and_cause(read, text, columns, message):
    with pytest.raises(DataError, match=rf"t\.csv, {message}"):
        read(text, columns)


def test_prose_may_have_commas_and_stray_quotes(read):
    text = 'a.mp4,a man, tall, walks\nc.mp4,"Hi" he says\n'
    assert read(text, PROSE, extra_cells="join") == [
        ("a.mp4", "a man, tall, walks"), ("c.mp4", "Hi he says"),
    ]  # fmt: skip
    assert read("a.mp4,a man, walking", PROSE, extra_cells="join") == [("a.mp4", "a man, walking")]
    with pytest.raises(DataError, match=r"line 1: expected 2 cells, got 4 .* add titles"):
        read("a.mp4,12,a man walks,train\n", PROSE, extra_cells="join")


@pytest.mark.slow
def test_a_stray_quote_does_not_divide_later_cells_of_several_lines(tmp_path):
    rows = "".join(f'{number}.mp4,"a dog{"!" * 200}\nruns"\n' for number in range(2000))
    (tmp_path / "t.csv").write_text(f'sep=,\nfile,caption\na.mp4,a 5" nail\n{rows}')
    first, *others = stream_table(tmp_path / "t.csv", PROSE).iter_records()
    assert first == (3, ["a.mp4", 'a 5" nail'])
    assert others == [(4 + 2 * number, [f"{number}.mp4", f"a dog{'!' * 200}\nruns"]) for number in range(2000)]
