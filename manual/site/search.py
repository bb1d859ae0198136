"""Gives the site a search that understands questions.

The generator's own search needs every word to match, and has no setting for that. So search.js takes the place of its
worker. The dialog and the list of sections remain the generator's.
"""

import json
import tomllib
from pathlib import Path
from typing import Any, Final

_HERE: Final = Path(__file__).parent


def vocabulary() -> dict[str, Any]:
    """The content of vocabulary.toml."""
    return tomllib.loads((_HERE / "vocabulary.toml").read_text(encoding="utf-8"))


def install(site: Path) -> None:
    """Replace the search worker of the built *site*."""
    workers = list(site.glob("assets/javascripts/workers/search*.js"))
    if len(workers) != 1:
        raise RuntimeError(f"the generator wrote {len(workers)} search workers: use its release in constraints.txt")
    code = (_HERE / "search.js").read_text(encoding="utf-8")
    workers[0].write_text(f"const VOCABULARY = {json.dumps(vocabulary())};\n{code}", encoding="utf-8")
