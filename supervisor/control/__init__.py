"""What operators do. Python, the command line, the dashboard, Django's admin and MCP all go through here."""

from pathlib import Path

__path__.append(str(Path(__file__).parents[1] / "old_paths"))  # for pickles of earlier releases
