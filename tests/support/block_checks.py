"""Finds what is wrong in a code block of the manual without running it.

Python must compile, and what it imports from this package and passes by keyword must exist. Commands must be accepted
by the parser of the real command line. Shell, JSON and YAML must parse.
"""

import ast
import importlib
import inspect
import json
import re
import shlex
import subprocess
import textwrap
from collections.abc import Iterator
from functools import cache
from typing import Any, Final

import typer.main
import yaml

import supervisor
from manual.pages import Block
from supervisor.core.control.selection import JobFilter
from supervisor.core.model.handler import HandlerOptions
from supervisor.core.model.options import EnqueueOptions
from supervisor.tools.cli.app import app

_BEFORE: Final = r"(?:^|\$ |\$\(|&& |manage\.py |bin/|exec supervisor )(?:\w+=\S+ +)*"
_COMMAND: Final = re.compile(_BEFORE + r"""supervisor ((?:'[^']*'|"[^"]*"|[^|&>)#\n])+)""", re.MULTILINE)


def problems(block: Block) -> list[str]:
    """What is wrong in *block*, one line each."""
    try:
        match block.language:
            case "python":
                return list(_in_python(textwrap.dedent(block.code)))
            case "sh":
                subprocess.run(["sh", "-n"], input=block.code, text=True, check=True, capture_output=True)
                return list(_in_commands(block.code))
            case "console":
                return list(_in_commands("\n".join(re.findall(r"(?m)^\$ .*", block.code))))
            case "json":
                json.loads(block.code)
            case "yaml":
                yaml.safe_load(block.code)
    except (SyntaxError, ValueError, yaml.YAMLError, subprocess.CalledProcessError) as error:
        return [f"it does not parse: {error}"]
    return []


@cache
def _command_line() -> Any:
    return typer.main.get_command(app)


def _chosen(words: list[str]) -> tuple[Any, list[str]]:
    """The command that *words* begin with, and the other words."""
    command = _command_line()
    while words and words[0] in getattr(command, "commands", ()):
        command, words = command.commands[words[0]], words[1:]
    return command, words


def _in_commands(script: str) -> Iterator[str]:
    for line in _COMMAND.findall(script.replace("\\\n", " ")):
        command, words = _chosen(shlex.split(line))
        try:
            if hasattr(command, "commands") and words and not words[0].startswith("-"):
                yield f"supervisor {line}: there is no command {words[0]}"
            elif not {"--help", "--version"} & set(words):
                command.make_context("supervisor", words)
        except Exception as error:  # the class of the parser's errors differs between releases of typer
            yield f"supervisor {line}: {error}"


def in_prose(text: str) -> Iterator[str]:
    """The commands and options that sentences name, but that do not exist. A sentence may leave arguments out."""
    for line in re.findall(r"`supervisor ([a-z][^`]*)`", " ".join(text.split())):
        command, words = _chosen(re.split(r" [|>&]", line)[0].split())
        known = {"--help", *(name for one in command.params for name in (*one.opts, *one.secondary_opts))}
        is_group = hasattr(command, "commands")
        if unknown := [one for one in words if re.fullmatch(r"--[a-z-]+" if not is_group else "[a-z-]+", one)]:
            yield from (f"supervisor {line}: {word} does not exist" for word in unknown if word not in known)


def _in_python(code: str) -> Iterator[str]:
    compile(code, "block", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    nodes = list(ast.walk(ast.parse(code)))
    own = {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    names = {name: getattr(supervisor, name) for name in supervisor.__all__ if name not in own}
    for node in nodes:
        if isinstance(node, ast.ImportFrom) and re.match(r"(pg_)?supervisor\b", node.module or ""):
            try:
                module = importlib.import_module(node.module or "")
            except ImportError as error:
                yield str(error)
                continue
            for alias in node.names:
                if alias.name not in getattr(module, "__all__", vars(module)):
                    yield f"{node.module} has no public {alias.name}"
                elif alias.name in vars(module):  # Django's names are loaded only in a project
                    names[alias.asname or alias.name] = getattr(module, alias.name)
    for node in nodes:
        if isinstance(node, ast.Call):
            yield from _in_call(node, names)


def _in_call(call: ast.Call, names: dict[str, Any]) -> Iterator[str]:
    match call.func:
        case ast.Name(name) if name in names:
            called = names[name]
        case ast.Attribute(ast.Name("job"), name):
            if (called := getattr(supervisor.Job, name, None) or getattr(supervisor.Enqueued, name, None)) is None:
                yield f"a job has no {name}"
                return
        case ast.Attribute(_, "at" as name):
            called = supervisor.Handler.at
        case _:
            return
    parameters = inspect.signature(called).parameters
    known = set(parameters)
    for rest in (one for one in parameters.values() if one.kind is one.VAR_KEYWORD):
        if "Unpack" not in str(rest.annotation):  # the arguments of a handler
            return
        named = (one for one in (JobFilter, HandlerOptions) if one.__name__ in str(rest.annotation))
        known |= next(named, EnqueueOptions).__annotations__.keys()
    yield from (f"{name}() has no argument {one.arg}" for one in call.keywords if one.arg and one.arg not in known)
