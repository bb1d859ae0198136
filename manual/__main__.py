"""`python -m manual`: see the docstring of the package."""

import argparse

from manual.pages import DOCS


def reference() -> None:
    """Write the pages that are made from the source."""
    from manual.reference import PAGES

    for name, document in PAGES.items():
        (DOCS / name).write_text(document(), encoding="utf-8")
        print(f"wrote {DOCS / name}")


if __name__ == "__main__":
    commands = {command.__name__: command for command in (reference,)}
    parser = argparse.ArgumentParser(prog="python -m manual")
    parser.add_argument("command", choices=commands)
    commands[parser.parse_args().command]()
