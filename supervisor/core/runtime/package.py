"""Locates this installation's interpreter, manual and examples, and builds the command that installs an extra.

Always true: no command requests `pg-supervisor` from an index, where that name may belong to another project. It lists
the extra's packages instead, so it keeps this version and works even if the wheel file has been deleted.

Elsewhere: what the wheel contains (pyproject.toml); the page for users (docs/install.md).
"""

import re
import shlex
import sys
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from supervisor.errors import SupervisorError

_NAME: Final = "pg-supervisor"
_SOURCE_ROOT: Final = Path(__file__).resolve().parents[3]


def interpreter() -> str:
    """The path of this environment's Python. A server that embeds Python, such as uWSGI, puts itself in sys.executable.

    Raises:
        FileNotFoundError: There is none.
    """
    name = Path(sys.executable or "").name
    if "python" in name and "wsgi" not in name:
        return sys.executable
    fallback = Path(sys.prefix, "bin", f"python{sys.version_info.major}.{sys.version_info.minor}")
    if fallback.exists():
        return str(fallback)
    raise FileNotFoundError(
        f"sys.executable is {sys.executable!r}, which is not Python, and there is no {fallback}: set sys.executable to "
        "the Python of your application (in uWSGI: py-sys-executable)"
    )


def shipped_files_dir() -> Path:
    """The directory with docs/, deploy/ and handlers/. Raises SupervisorError if this installation has none."""
    if (_SOURCE_ROOT / "pyproject.toml").is_file() and (_SOURCE_ROOT / "docs").is_dir():
        return _SOURCE_ROOT
    for distribution in metadata.distributions(name=_NAME):
        for file in distribution.files or ():
            if file.match(f"share/{_NAME}/README.md") and (readme := Path(file.locate())).is_file():
                return readme.resolve().parent
    raise SupervisorError(
        f"this installation lacks share/{_NAME}, with the manual and the example handlers: "
        "install the package again, into a virtual environment"
    )


def install_extra_command(extra: str) -> str:
    """The shell command that adds *extra* to this installation."""
    extras_file = Path(sys.prefix, "image-extras")  # the Dockerfile writes it
    if extras_file.is_file():
        extras = [*extras_file.read_text().replace(",", " ").split(), extra]
        return f"docker build --build-arg EXTRAS={','.join(extras)} ."
    return shlex.join([*_installer(), *(_packages_of(extra) or [f"{_SOURCE_ROOT}[{extra}]"])])


def _installer() -> list[str]:
    """The start of a command that installs packages into the environment of this process."""
    environment, distribution = Path(sys.prefix), _distribution()
    if (environment / "pipx_metadata.json").is_file():
        return ["pipx", "inject", environment.name]
    if distribution is not None and (distribution.read_text("INSTALLER") or "").strip() == "uv":
        return ["uv", "pip", "install", "--python", sys.executable]
    if find_spec("pip") is None:
        return ["pip", "--python", sys.executable, "install"]
    return [sys.executable, "-m", "pip", "install"]


def _distribution() -> metadata.Distribution | None:
    return next(iter(metadata.distributions(name=_NAME)), None)


def _packages_of(extra: str) -> list[str]:
    """The requirements of *extra*. Empty in a checkout that is not installed."""
    distribution = _distribution()
    lines = (distribution.requires or []) if distribution is not None else []
    pattern = re.compile(rf"""(.+?) *; *extra == ['"]{re.escape(extra)}['"]""")
    return [match[1] for line in lines if (match := pattern.fullmatch(line))]
