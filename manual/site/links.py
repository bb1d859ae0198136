"""Gathers the pages of the site in one flat folder, and points their links there.

    README.md                 index.md
    docs/index.md             pages.md
    docs/cron.md              cron.md
    docs/reference/cron.md    reference-cron.md
    CHANGELOG.md              CHANGELOG.md
    deploy/helm               file-deploy-helm.md          a list of its files
    handlers/agent.py         file-handlers-agent.py.md    its text as a code block

The repository has no public address, so the site brings along every file that its pages lead to.
"""

import os
import re
from pathlib import Path
from typing import Final

from manual.pages import FENCE

_PICTURES: Final = (".svg", ".png", ".jpg", ".webp", ".gif")
_LANGUAGES: Final = {".py": "python", ".yml": "yaml", ".service": "ini", ".example": "sh", ".tpl": "text", "": "text"}
#: Code, in which nothing is a link, or the target of a link without its anchor.
_TARGET: Final = re.compile(
    rf'{FENCE.pattern}|`[^`\n]*`|(?:(?<=\]\()|(?<= src=")|(?<= srcset=")|(?<= href="))(?!\w+:)(?P<path>[^)"#\s]+)',
    FENCE.flags,
)


class DeadLink(Exception):
    """A page links to a file or an anchor that does not exist."""


def _name(relative: str) -> str:
    if re.fullmatch(r"(docs/(reference/)?)?[^/]+\.md", relative):
        flat = relative.removeprefix("docs/").replace("/", "-")
        return {"README.md": "index.md", "docs/index.md": "pages.md"}.get(relative, flat)
    return f"file-{relative.replace('/', '-').removesuffix('.md')}.md"


class Folder:
    """The README, the pages of docs/, and all that can be reached from them.

    Attributes:
        pages: The Markdown of each page, by its name in the site.
        pictures: The file of each picture, by its name in the site.
    """

    def __init__(self, root: Path) -> None:
        self._root = root.resolve()
        self._sources: dict[str, Path] = {}
        self.pages: dict[str, str] = {}
        self.pictures: dict[str, Path] = {}
        for pattern in ("README.md", "docs/*.md", "docs/reference/*.md"):
            for path in sorted(self._root.glob(pattern)):
                self._add(path)
        while waiting := [name for name in self._sources if name not in self.pages]:
            for name in waiting:
                self.pages[name] = self._relinked(self._sources[name])

    def _add(self, path: Path) -> str:
        """Take *path* into the site, and return its name there."""
        relative = path.relative_to(self._root).as_posix()
        if path.suffix in _PICTURES:
            self.pictures[relative.removeprefix("docs/")] = path
            return relative.removeprefix("docs/")
        name = _name(relative)
        if self._sources.setdefault(name, path) != path:
            raise DeadLink(f"{relative} and {self._sources[name]} would both be {name} in the site: rename one")
        return name

    def _relinked(self, source: Path) -> str:
        base = source if source.is_dir() else source.parent

        def moved(found: re.Match[str]) -> str:
            if found["path"] is None:
                return found[0]
            target = Path(os.path.normpath(base / found["path"]))
            if not target.exists() or not target.is_relative_to(self._root):
                raise DeadLink(f"{source.relative_to(self._root)} links to {found['path']}, which does not exist")
            return self._add(target)

        return _TARGET.sub(moved, self._markdown(source))

    def _markdown(self, source: Path) -> str:
        title = f"# `{source.relative_to(self._root).as_posix()}`\n\n"
        if source.is_dir():
            files = [path.relative_to(source) for path in sorted(source.rglob("*")) if path.is_file()]
            kept = [
                path for path in files if not any(re.match(r"__pycache__|\.\w+_cache", part) for part in path.parts)
            ]
            return title + "".join(f"* [`{path.as_posix()}`]({path.as_posix()})\n" for path in kept)
        text = source.read_text(encoding="utf-8")
        if source.suffix == ".md":
            return text
        return f"{title}`````{_LANGUAGES.get(source.suffix, source.suffix[1:])}\n{text.rstrip()}\n`````\n"
