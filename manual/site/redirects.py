"""Redirects the old addresses of the site. A server never sees the anchor of a URL, so a script in the page does it."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from manual.moved import Moves
from manual.pages import targets
from manual.site.links import DeadLink, Folder

_SCRIPT: Final = """<script>{
  const moved = new Map(Object.entries(%s)), renamed = %s;
  const follow = () => {
    const address = moved.get(location.hash.slice(1)) ?? (renamed ? renamed + location.hash : moved.get(""));
    if (address) location.replace(address);
  };
  addEventListener("hashchange", follow);
  follow();
}</script>"""
_REMOVED: Final = """<!doctype html>
<html lang="en"><head><meta charset="utf-8"><meta name="robots" content="noindex"><title>This page has moved</title>
<noscript><meta http-equiv="refresh" content="0; url={url}"></noscript></head>
<body><p>This page has moved to <a href="{url}">{url}</a>.</p></body></html>
"""


def install(site: Path, folder: Folder, moved: Moves, renamed: Mapping[str, str]) -> None:
    """Add the redirects to the built *site*. Raises DeadLink if a new address does not exist."""
    for page in {*moved, *renamed}:
        urls = {anchor: _url(folder, address) for anchor, address in moved.get(page, {}).items()}
        if new_page := page in renamed and _url(folder, renamed[page]):
            urls[""] = new_page
        markdown = site / folder.name(page)
        file = markdown.with_suffix(".html")
        if "" in urls:
            html = _REMOVED.format(url=urls[""])
            new = urls[""].replace(".html", ".md")  # llms.txt links to the Markdown of each page
            markdown.write_text(f"This page has moved to [{new}]({new}).\n", encoding="utf-8")
        else:
            html = file.read_text(encoding="utf-8")
        script = _SCRIPT % (json.dumps(urls), json.dumps(new_page))
        file.write_text(html.replace("</head>", script + "</head>", 1), encoding="utf-8")


def _url(folder: Folder, address: str) -> str:
    page, mark, anchor = address.partition("#")
    name = folder.name(page)
    if name not in folder.pages or anchor not in ("", *targets(folder.pages[name])):
        raise DeadLink(f"manual/moved.toml leads to {address}, which is not in the site")
    return f"{name.removesuffix('.md')}.html{mark}{anchor}"
