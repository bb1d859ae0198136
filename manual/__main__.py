"""`python -m manual`: see the docstring of the package."""

import argparse
import sys

from manual.pages import DOCS, ROOT


def reference() -> None:
    """Write the pages that are made from the source."""
    from manual.reference import PAGES, schema

    for name, document in PAGES.items():
        (DOCS / name).write_text(document(), encoding="utf-8")
        print(f"wrote {DOCS / name}")
    schema.write()
    print(f"wrote {schema.FILE}")


def site() -> None:
    """Build the site into build/site."""
    from manual.site import DeadLink, build

    try:
        build(ROOT, ROOT / "build" / "site")
    except DeadLink as error:
        sys.exit(str(error))
    print("The site is in build/site. To read it: python3 -m http.server --bind 127.0.0.1 --directory build/site")


def words() -> None:
    """Print how long the manual is."""
    from manual.words import report

    print(report())


if __name__ == "__main__":
    commands = {command.__name__: command for command in (reference, site, words)}
    parser = argparse.ArgumentParser(prog="python -m manual")
    parser.add_argument("command", choices=commands)
    commands[parser.parse_args().command]()
