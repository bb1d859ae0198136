"""Reads a file of variables, such as `.env`, as editors, shells and Windows save it.

    NAME=value  # a comment           export NAME="a value with ${OTHER}\\n"           NAME='taken as it is'

The file may be UTF-8 or UTF-16, with any line ends. Quoted values may have several lines. In double quotes, a backslash
escapes n, r, t, a quote, a dollar and itself, except in a path of Windows. `${NAME}` and `${NAME:-default}` take
variables of the environment or of earlier lines. A `${NAME}` that is not set is refused, and so is a `$NAME` that is.
A comment needs a space before its `#`.

Always true: a line that tools read in different ways is refused, with its number and the remedy. No message contains a
value.

Elsewhere: the option --env-file (cli/env_files.py); the rules for users (docs/reference/settings-syntax.md).
"""

from __future__ import annotations

import codecs
import re
from collections import ChainMap
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from supervisor.errors import SettingsInvalid

_MAX_FILE_BYTES: Final = 1024 * 1024
_BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # it begins like that of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_SPACE: Final = r"(?:[^\S\n]|[\ufeff\u200b])"
_BLANK_OR_COMMENT: Final = re.compile(rf"{_SPACE}*(?:[#;].*)?\n")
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
_UNQUOTED_EXPANSION: Final = re.compile(rf"\\(?P<escaped>\$)|{_DOLLAR}")
_QUOTED_EXPANSION: Final = re.compile(rf'\\(?P<escaped>[nrt"$\\])|{_DOLLAR}')
_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t"}
_QUOTING_HINT: Final = "put the value in single quotes if the $ is part of it"


def read_env_file(path: Path, environ: Mapping[str, str]) -> dict[str, str]:
    """The variables of the file. `${NAME}` is taken from *environ*, or else from an earlier line.

    Raises:
        SettingsInvalid: The file cannot be read, or one of its lines cannot.
    """
    text = text_of(path)
    variables: dict[str, str] = {}
    scope = ChainMap(dict(environ), variables)
    position = 0
    while position < len(text):
        try:
            position = _read_line(text, position, variables, scope)
        except ValueError as error:
            line = text.count("\n", 0, position) + 1
            raise SettingsInvalid([f"{path}, line {line}: {error}"]) from None
    return variables


def text_of(path: Path) -> str:
    """The text of the file, in which each line ends with \\n. Raises SettingsInvalid."""
    try:
        with path.open("rb") as file:
            content = file.read(_MAX_FILE_BYTES + 1)
    except OSError as error:
        hint = f". There is {path}.txt: rename it" if Path(f"{path}.txt").is_file() else ""
        raise SettingsInvalid([f"{path} cannot be read: {error.strerror}{hint}"]) from None
    if len(content) > _MAX_FILE_BYTES:
        raise SettingsInvalid([f"{path} is larger than 1 MiB: name a file with lines of NAME=value"])
    if content[:1] == b"\0":
        guessed_encoding = "utf-16-be"
    elif content[1:2] == b"\0":
        guessed_encoding = "utf-16-le"
    else:
        guessed_encoding = "utf-8"
    encoding = next((name for bom, name in _BYTE_ORDER_MARKS if content.startswith(bom)), guessed_encoding)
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


def _read_line(text: str, position: int, variables: dict[str, str], scope: Mapping[str, str]) -> int:
    """Put the variable at *position* into *variables*, and return where the next begins. Raises ValueError."""
    if blank_line := _BLANK_OR_COMMENT.match(text, position):
        return blank_line.end()
    name_match = _NAME.match(text, position)
    if name_match is None or not name_match[1].isascii() or not (name_match[2] or name_match[1] in scope):
        raise ValueError("is not NAME=value. A comment begins with #, and a value of several lines needs quotes")
    if not name_match[2]:  # `export NAME` in a shell, and NAME for Docker, pass on what is set already
        return name_match.end()
    try:
        value, end = _read_value(text, name_match.end(), scope)
    except ValueError as error:
        raise ValueError(f"{name_match[1]} {error}") from None
    variables[name_match[1]] = value
    return end


def _read_value(text: str, position: int, scope: Mapping[str, str]) -> tuple[str, int]:
    if quote := _QUOTE.match(text, position):
        quoted = _QUOTED[quote[1]].match(text, quote.end())
        line_end = quoted and _BLANK_OR_COMMENT.match(text, quoted.end())
        if quoted is None or line_end is None:
            raise ValueError("has no matching closing quote at its end: add one, or use the other kind of quotes")
        raw_value = quoted[0]
        value = quoted[1] if quoted[1] is not None else _expand(quoted[2], _QUOTED_EXPANSION, scope)
    else:
        line_end = _UNQUOTED.match(text, position)
        assert line_end is not None  # each line ends with \n
        raw_value = line_end[1].strip()
        value = _expand(raw_value, _UNQUOTED_EXPANSION, scope)
    if re.search("[\udc80-\udcff]", raw_value):
        raise ValueError("has a character that is not UTF-8: save the file as UTF-8")
    return value, line_end.end()


def _expand(raw_value: str, pattern: re.Pattern[str], scope: Mapping[str, str]) -> str:
    """*raw_value* with its escapes and its `${NAME}` replaced."""

    def replacement(match: re.Match[str]) -> str:
        if match["escaped"]:
            return _ESCAPES.get(match["escaped"], match["escaped"])
        if match["braced"] is not None:
            name, has_default, default = match["braced"].partition(":-")
            if not has_default and name not in scope:
                raise ValueError(
                    f"has a ${{...}} that refers to an unset variable: set the variable, or {_QUOTING_HINT}"
                )
            if "${" in default:
                raise ValueError("has a ${...} inside of another: give the inner one a line of its own")
            return scope.get(name) or default
        if match["bare"] in scope:  # shells and Compose replace it, python-dotenv and Docker do not
            raise ValueError(
                f"has a $ before the name of a variable: write ${{NAME}} for its value, or {_QUOTING_HINT}"
            )
        return match[0]

    return pattern.sub(replacement, raw_value)
