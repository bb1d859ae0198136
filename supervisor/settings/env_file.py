"""Reads a file of variables, such as `.env`, as editors, shells and Windows save it.

    NAME=value  # a comment           export NAME="a value with ${OTHER}\\n"           NAME='taken as it is'

The file may be UTF-8 or UTF-16, with any line ends. Quoted values may have several lines. In double quotes, a backslash
escapes n, r, t, a quote, a dollar and itself, except in a path of Windows. `${NAME}` and `${NAME:-default}` take
variables of the environment or of earlier lines. A `${NAME}` that is not set is refused, and so is a `$NAME` that is.
A comment needs a space before its `#`.

Always true: a line that tools read in different ways is refused, with its number and the remedy. No message contains a
value.

Elsewhere: the option --env-file (cli/env_files.py); the rules for users (docs/command-reference.md).
"""

from __future__ import annotations

import codecs
import re
from collections import ChainMap
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from supervisor.errors import SettingsInvalid

_MOST_BYTES: Final = 1024 * 1024
_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # it begins like that of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_SPACE: Final = r"(?:[^\S\n]|[\ufeff\u200b])"
_NOTHING: Final = re.compile(rf"{_SPACE}*(?:[#;].*)?\n")
_NAME: Final = re.compile(rf"{_SPACE}*(?:export{_SPACE}+)?([A-Za-z_][\w.-]*){_SPACE}*(=|(?=\n))")
_QUOTE: Final = re.compile(rf"{_SPACE}*([\"'\u201c\u2018])")
_QUOTED: Final = {
    '"': re.compile(r'([A-Za-z]:\\(?!\\)[^"\n]*)"|((?:[^"\\]|\\.)*)"', re.DOTALL),  # first: a path of Windows
    "'": re.compile(r"([^']*)'()"),
    "\u201c": re.compile("([^\u201d\n]*)\u201d()"),  # word processors and chats replace the plain quotes
    "\u2018": re.compile("([^\u2019\n]*)\u2019()"),
}
_UNQUOTED: Final = re.compile(r"(.*?)(?:[^\S\n]#.*)?\n")
_DOLLAR: Final = r"\$\$|\$\{(?P<braced>[^}]*)\}|\$(?P<bare>[A-Za-z_][A-Za-z0-9_]+)"
_IN_UNQUOTED: Final = re.compile(rf"\\(?P<escaped>\$)|{_DOLLAR}")
_IN_QUOTES: Final = re.compile(rf'\\(?P<escaped>[nrt"$\\])|{_DOLLAR}')
_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t"}
_AS_IT_IS: Final = "put the value in single quotes if the $ is part of it"


def read_env_file(path: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """The variables of the file. `${NAME}` is taken from *environ*, or else from an earlier line.

    Raises:
        SettingsInvalid: The file cannot be read, or one of its lines cannot.
    """
    text = text_of(path)
    found: dict[str, str] = {}
    known = ChainMap(dict(environ), found)
    at = 0
    while at < len(text):
        try:
            at = _read_line(text, at, found, known)
        except ValueError as error:
            line = text.count("\n", 0, at) + 1
            raise SettingsInvalid([f"{path}, line {line}: {error}"]) from None
    return found


def text_of(path: Path) -> str:
    """The text of the file, in which each line ends with \\n. Raises SettingsInvalid."""
    try:
        with path.open("rb") as file:
            content = file.read(_MOST_BYTES + 1)
    except OSError as error:
        hint = f". There is {path}.txt: rename it" if Path(f"{path}.txt").is_file() else ""
        raise SettingsInvalid([f"{path} cannot be read: {error.strerror}{hint}"]) from None
    if len(content) > _MOST_BYTES:
        raise SettingsInvalid([f"{path} is larger than 1 MiB: name a file with lines of NAME=value"])
    unmarked = "utf-16-be" if content[:1] == b"\0" else "utf-16-le" if content[1:2] == b"\0" else "utf-8"
    encoding = next((name for mark, name in _MARKS if content.startswith(mark)), unmarked)
    try:
        # Bytes of another encoding do no harm in comments. In values they are refused later.
        text = content.decode(encoding, "surrogateescape" if encoding == "utf-8" else "strict")
    except UnicodeDecodeError:
        text = "\0"
    if "\0" in text:
        raise SettingsInvalid(
            [f"{path} mixes encodings, as after >> in PowerShell, or is not a text file: save it as UTF-8"]
        )
    return re.sub(r"\r+\n?", "\n", text.removesuffix("\x1a")) + "\n"


def _read_line(text: str, at: int, found: dict[str, str], known: Mapping[str, str]) -> int:
    """Put the variable that begins at *at* into *found*, and return where the next begins. Raises ValueError."""
    if nothing := _NOTHING.match(text, at):
        return nothing.end()
    named = _NAME.match(text, at)
    if named is None or not named[1].isascii() or not (named[2] or named[1] in known):
        raise ValueError("is not NAME=value. A comment begins with #, and a value of several lines needs quotes")
    if not named[2]:  # `export NAME` in a shell, and NAME for Docker, pass on what is set already
        return named.end()
    try:
        value, end = _value(text, named.end(), known)
    except ValueError as error:
        raise ValueError(f"{named[1]} {error}") from None
    found[named[1]] = value
    return end


def _value(text: str, at: int, known: Mapping[str, str]) -> tuple[str, int]:
    if quote := _QUOTE.match(text, at):
        quoted = _QUOTED[quote[1]].match(text, quote.end())
        rest = quoted and _NOTHING.match(text, quoted.end())
        if quoted is None or rest is None:
            raise ValueError("has no matching closing quote at its end: add one, or use the other kind of quotes")
        written = quoted[0]
        value = quoted[1] if quoted[1] is not None else _filled(quoted[2], _IN_QUOTES, known)
    else:
        rest = _UNQUOTED.match(text, at)
        assert rest is not None  # each line ends with \n
        written = rest[1].strip()
        value = _filled(written, _IN_UNQUOTED, known)
    if re.search("[\udc80-\udcff]", written):
        raise ValueError("has a character that is not UTF-8: save the file as UTF-8")
    return value, rest.end()


def _filled(written: str, special: re.Pattern[str], known: Mapping[str, str]) -> str:
    """*written* with its escapes and its `${NAME}` replaced."""

    def replaced(match: re.Match[str]) -> str:
        if match["escaped"]:
            return _ESCAPES.get(match["escaped"], match["escaped"])
        if match["braced"] is not None:
            name, has_default, default = match["braced"].partition(":-")
            if not has_default and name not in known:
                raise ValueError(f"has a ${{...}} that refers to an unset variable: set the variable, or {_AS_IT_IS}")
            if "${" in default:
                raise ValueError("has a ${...} inside of another: give the inner one a line of its own")
            return known.get(name) or default
        if match["bare"] in known:  # shells and Compose replace it, python-dotenv and Docker do not
            raise ValueError(f"has a $ before the name of a variable: write ${{NAME}} for its value, or {_AS_IT_IS}")
        return match[0]

    return special.sub(replaced, written)
