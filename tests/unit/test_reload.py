"""Which files `supervisor run --reload` watches."""

import sys
from pathlib import Path

import pytest

from supervisor.tools.cli.reload import source_files, watched_roots


def test_reload_watches_local_sources_and_those_of_the_handlers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    here, elsewhere = tmp_path / "here", tmp_path / "elsewhere"
    for path in (
        here / "app.py",
        here / "shop" / "jobs.py",
        here / "notes.txt",
        here / ".cache" / "hidden.py",
        here / "node_modules" / "tool.py",
        here / "env" / "lib" / "library.py",
        here / "env" / "pyvenv.cfg",
        elsewhere / "mail" / "__init__.py",
        elsewhere / "mail" / "jobs.py",
        elsewhere / "single.py",
        elsewhere / "other.py",
    ):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    monkeypatch.chdir(here)
    monkeypatch.syspath_prepend(str(elsewhere))

    watched = watched_roots(("shop.jobs", "mail.jobs", "single", "not.there"))

    found = {str(Path(path).relative_to(tmp_path)) for path, _ in source_files(watched)}
    assert found == {"here/app.py", "here/shop/jobs.py", "elsewhere/mail/__init__.py", "elsewhere/mail/jobs.py",
                     "elsewhere/single.py"}  # fmt: skip
    assert not {"mail", "single"} & sys.modules.keys(), "nothing is imported for this"
