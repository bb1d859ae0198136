"""Makes docs/reference/patches.md from the docstrings of the patches."""

import ast
from typing import Final

from manual.pages import ROOT
from supervisor.core import patches

_LABELS: Final = ("Changes", "For", "Why", "Without it")
_HEAD: Final = """\
# Patches

<!-- `make docs` writes this page from the docstrings of the patches. Do not edit it. -->

Where no public API does what it needs, pg-supervisor monkey-patches or inspects a part of Python or of a library. This
page lists every such patch. In addition, [running a Celery application](../from-celery.md) calls some private
functions of Celery, but does not replace any.

To turn patches off, set `SUPERVISOR_PATCHES_OFF` to a comma-separated list of their names, or to `all`. Jobs still run,
time out and survive crashes. `supervisor doctor` shows which patches are on.

A new release of a library can break a patch, and so can another library that patches the same function. Each worker
therefore tests its patches after the start hooks have run and before it claims a job. If a patch does not work, the
worker logs the error `patch.broken` with its name, turns the patch off, and continues. If a library has only replaced
one of the functions that `programs` wraps, the other wrappers stay in use.

Claiming jobs relies on a few undocumented functions of psycopg. If a release of psycopg changes those, `supervisor run`
exits with code 78, and names the versions that work.
"""


def document() -> str:
    """The text of docs/reference/patches.md."""
    return "\n".join([_HEAD, *(_section(name, module) for name, module in patches.declared().items())])


def _section(name: str, module: str) -> str:
    path = ROOT.joinpath(*module.split("."))
    source = (path / "__init__.py" if path.is_dir() else path.with_suffix(".py")).read_text(encoding="utf-8")
    summary, *paragraphs = (" ".join(one.split()) for one in (ast.get_docstring(ast.parse(source)) or "").split("\n\n"))
    texts = dict(one.partition(": ")[::2] for one in paragraphs)
    if lacking := [label for label in _LABELS if label not in texts]:
        raise ValueError(f"the docstring of {module} lacks the paragraphs {lacking}")
    return f"## `{name}`\n\n{summary}\n\n" + "".join(f"* **{label}:** {texts[label]}\n" for label in _LABELS)
