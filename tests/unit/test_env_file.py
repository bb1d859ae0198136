"""A file of variables is read as people save it, or refused with its line and without its secrets."""

from pathlib import Path
from typing import Final

import pytest

from supervisor.cli import env_files
from supervisor.errors import SettingsInvalid
from supervisor.settings.env_file import read_env_file

ENVIRON: Final = {"HOME": "/home/ann", "EMPTY": ""}
TEXT: Final = "A=1\n\n# Größe\nB='zwölf\nDinge'\nC=3"


def read(tmp_path: Path, content: bytes) -> dict[str, str]:
    (tmp_path / ".env").write_bytes(content)
    return read_env_file(tmp_path / ".env", ENVIRON)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_encodings_and_line_ends_change_nothing(tmp_path: Path, encoding: str, end: str) -> None:
    assert read(tmp_path, TEXT.replace("\n", end).encode(encoding)) == {"A": "1", "B": "zwölf\nDinge", "C": "3"}


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("export A=b", "b"),
        ("\t A\xa0= b c  ", "b c"),
        ("X=1\n\ufeffA=b", "b"),
        ("A=b # why", "b"),
        ("A= # none", ""),
        ("A=#b#c", "#b#c"),
        ('A=" b # c " # "why"', " b # c "),
        ("A=\u201cb c\u201d", "b c"),
        ("A=it's", "it's"),
        ("A=postgresql://u:pa$$w0rd$x1#@h/d?a=b", "postgresql://u:pa$$w0rd$x1#@h/d?a=b"),
        ("A=$2b$12$abc", "$2b$12$abc"),
        (r"A='${HOME}$HOME\n'", r"${HOME}$HOME\n"),
        (r'A="\"b\"\n\$HOME\\\d"', '"b"\n$HOME\\\\d'),
        (r'A="C:\new\table"', r"C:\new\table"),
        (r"A=C:\new", r"C:\new"),
        ('B=x\nA="${HOME}/${B}/${EMPTY:-y}${NONE:-}"', "/home/ann/x/y"),
        ("A=a\nA=b\nexport A", "b"),
    ],
)
def test_a_value_is_what_its_writer_meant(tmp_path: Path, line: str, value: str) -> None:
    assert read(tmp_path, line.encode())["A"] == value


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (b"A: hush", "line 2: is not NAME=value"),
        (b"hush", "line 2: is not NAME=value"),
        (b'A="hush\nB="b"', "line 2: A has no matching closing quote"),
        (b"A='hu'sh'", "line 2: A has no matching closing quote"),
        (b"A=${hush}", "refers to an unset variable"),
        (b"A=hush$HOME", "single quotes"),
        (b"A=hush\xe4", "line 2: A has a character that is not UTF-8"),
        ("A=hush\r\n".encode("utf-16-le"), "mixes encodings"),
    ],
)
def test_an_ambiguous_line_is_refused(tmp_path: Path, line: bytes, words: str) -> None:
    with pytest.raises(SettingsInvalid) as refused:
        read(tmp_path, b"# caf\xe9\n" + line)
    assert words in str(refused.value)
    assert "hush" not in str(refused.value).replace(str(tmp_path), "")


def test_the_environment_wins_and_then_the_last_file(tmp_path: Path) -> None:
    first, last = tmp_path / "first", tmp_path / "last"
    first.write_text("A=1\nB=1\nC=1\nSUPERVISOR_DATABASE_URL=1\nSUPERVISOR_PAYLOAD_KEYS=1")
    last.write_text("B=2${B}\nD=0\nSUPERVISOR_PAYLOAD_KEYS_FILE=2")

    added, overruled = env_files.read(
        [str(first), str(last)], {"C": "0", "D": "0", "SUPERVISOR_DATABASE_URL_FILE": "0"}
    )

    assert added == {"A": "1", "B": "21", "SUPERVISOR_PAYLOAD_KEYS_FILE": "2"}
    assert overruled == ["C", "SUPERVISOR_DATABASE_URL"]
