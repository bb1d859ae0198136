"""A file of variables is read as people save it, or refused with its line and without its secrets."""

from pathlib import Path
from typing import Final

import pytest

from supervisor.core.settings.env_file import read_env_file
from supervisor.errors import SettingsInvalid
from supervisor.tools.cli import env_files

ENVIRON: Final = {"HOME": "/home/ann", "EMPTY": ""}
TEXT: Final = "A=1\n\n# Größe\nB='zwölf\nDinge'\nC=3"


def read(tmp_path, content, skipped=pytest.fail):
    (tmp_path / ".env").write_bytes(content)
    return read_env_file(tmp_path / ".env", ENVIRON, skipped)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_encodings_and_line_ends_change_nothing(tmp_path: Path, encoding: str, end: str) -> None:
    assert read(tmp_path, TEXT.replace("\n", end).encode(encoding)) == {"A": "1", "B": "zwölf\nDinge", "C": "3"}


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("export A=b", "b"),
        ("\t A\xa0= b c  ", "b c"),
        ("X=1\n\ufeffA=b", "b"),
        ("\u200bA=b # why", "b"),
        ("A= # none", ""),
        ("A=#b#c", "#b#c"),
        ('A=" b # c " # "why"', " b # c "),
        ("A=it's", "it's"),
        ("A=postgresql://u:pa$$w0rd$x1#@h/d?a=b", "postgresql://u:pa$$w0rd$x1#@h/d?a=b"),
        ("A=$2b$12$abc", "$2b$12$abc"),
        (r"A='${HOME}$HOME\n'", r"${HOME}$HOME\n"),
        (r'A="\"b\"\n\\\d"', '"b"\n\\\\d'),
        (r"A='C:\new\table'", r"C:\new\table"),
        (r"A='\\server\share' # it's", r"\\server\share"),
        (r"A='it\'s \\x'", r"it's \\x"),
        (r"A='x\\' # 'y'", "x\\\\"),
        (r'A="C:\Users\Ann"', r"C:\Users\Ann"),
        (r"A=C:\new", r"C:\new"),
        ('B=x\nA="${HOME}/${B}/${EMPTY:-y}${NONE:-}"', "/home/ann/x/y"),
        ("A=a\nA=b\nexport A", "b"),
    ],
)
def test_a_value_is_what_its_writer_meant(tmp_path: Path, line: str, value: str) -> None:
    assert read(tmp_path, line.encode())["A"] == value


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
def test_another_encoding_is_refused_with_the_remedy(tmp_path, encoding):
    with pytest.raises(SettingsInvalid, match="save it as UTF-8"):
        read(tmp_path, TEXT.encode(encoding))


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("A: hush", "it is not NAME=value"),
        ("A", "it is not NAME=value"),
        ("set A=hush", "it is not NAME=value"),
        ("$env:A=hush", "it is not NAME=value"),
        ('A="hush\nB="b"', "quotes do not match"),
        ('B="hush\nA="b"', "quotes do not match"),
        ("A='hu'sh'", "quotes do not match"),
        ("A=\u201chush\u201d", "typographic quotes"),
        ("A=${hush}", "a variable that is not set"),
        ("A=${X:-${HOME}}", "inside of another"),
        ("A=${HOME:?hush}", "only shells"),
        (r'A="hush\ass"', "single quotes"),
        ("A=hush$HOME", "single quotes"),
        (r'A="C:\new\hush"', "single quotes"),
        (r'A=".\reports\hush"', "single quotes"),
        (r'A="hush\tom"', "single quotes"),
        (r'A="hush\$"', "single quotes and remove the backslash"),
    ],
)
def test_an_unclear_line_is_refused_if_it_is_a_setting_and_skipped_otherwise(tmp_path, line, words):
    text, said = f"# café\n\n{line}\nZ=1", []
    assert read(tmp_path, text.encode(), said.append) == {"Z": "1"}
    for name in ("SUPERVISOR_QUEUES", "supervisor_queues", "PGHOST"):
        with pytest.raises(SettingsInvalid) as refused:
            read(tmp_path, text.replace("A", name).encode())
        said.append(str(refused.value))
    assert [("line 3" in one, words in one, "hush" in one.replace(str(tmp_path), "")) for one in said] == [
        (True, True, False)
    ] * 4


def test_the_lines_that_an_open_quote_takes_with_it_are_named(tmp_path):
    said = []
    assert read(tmp_path, b"A='C:\\dir\\'\nB='b'\nC=c", said.append) == {"C": "c"}
    assert "line 1 to 2 is skipped" in said[0]
    assert "a backslash escapes a quote" in said[0]


def test_a_setting_cannot_use_a_line_that_was_skipped(tmp_path):
    with pytest.raises(SettingsInvalid, match="line 2: SUPERVISOR_DATABASE_URL uses a variable that is not set"):
        read(tmp_path, b"URL=postgresql://${HOST}/shop\nSUPERVISOR_DATABASE_URL=${URL}", [].append)


def test_the_environment_wins_and_then_the_last_file(tmp_path: Path) -> None:
    first, last = tmp_path / "first", tmp_path / "last"
    first.write_text("A=1\nB=1\nC=1\nSUPERVISOR_DATABASE_URL=1\nSUPERVISOR_PAYLOAD_KEYS=1")
    last.write_text("B=2${B}\nD=0\nSUPERVISOR_PAYLOAD_KEYS_FILE=2")

    added, overruled = env_files.read(
        [str(first), str(last)], {"C": "0", "D": "0", "SUPERVISOR_DATABASE_URL_FILE": "0"}
    )

    assert added == {"A": "1", "B": "21", "SUPERVISOR_PAYLOAD_KEYS_FILE": "2"}
    assert overruled == ["C", "SUPERVISOR_DATABASE_URL"]
