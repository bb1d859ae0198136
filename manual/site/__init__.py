"""Builds the site from the same Markdown that GitHub shows. Zensical is the generator.

    docs/index.md --contents.py--> the navigation, and the order of llms.txt
    each page --links.py--> a flat folder, with a page for each file of the repository that a link leads to
              --dialect.py--> the Markdown of the generator --zensical.toml, style.css--> HTML
    search.js, vocabulary.toml --search.py--> the search

Always true: a link to a file or an anchor that does not exist fails the build. The site loads nothing from other hosts,
and its links are relative, so it can be served under any address.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from manual.pages import ROOT
from manual.site import contents, dialect, search
from manual.site.links import DeadLink, Folder

__all__ = ["DeadLink", "build"]

_HERE: Final = Path(__file__).parent
_THEME: Final = (_HERE / "style.css", _HERE / "tables.js", ROOT / "supervisor" / "dashboard" / "static" / "icon.svg")
_NOT_SEARCHED: Final = "---\nsearch:\n  exclude: true\n---\n"


def build(root: Path, target: Path) -> None:
    """Replace *target* with the site of the repository at *root*.

    Raises:
        DeadLink: A page links to something that does not exist. *target* is as it was.
    """
    folder = Folder(root)
    entries = contents.read(folder)
    listed = {entry.page for entry in entries}
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        for name, text in folder.pages.items():
            head = "" if name in listed else _NOT_SEARCHED
            _write(work / "docs" / name, (head + dialect.converted(text)).encode())
        for name, path in (folder.pictures | {path.name: path for path in _THEME}).items():
            _write(work / "docs" / name, path.read_bytes())
        settings = (_HERE / "zensical.toml").read_text(encoding="utf-8")
        _write(work / "zensical.toml", settings.replace("nav = []", f"nav = {contents.navigation(entries)}").encode())
        done = subprocess.run(
            [sys.executable, "-m", "zensical", "build", "--strict"],
            cwd=work,
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode:
            said = re.sub(r"\x1b\[[\d;]*m", "", done.stdout + done.stderr)  # it colours each letter, even in a pipe
            raise DeadLink(f"the generator has refused the pages:\n{said}")
        for name, text in (folder.pages | contents.for_models(entries, folder.pages)).items():
            _write(work / "site" / name, text.encode())
        search.install(work / "site")
        if target.exists():
            shutil.rmtree(target)
        shutil.copytree(work / "site", target)


def _write(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
