"""Operator actions on jobs, shared by the Python API, the command line, the dashboard, Django's admin and MCP."""

from pathlib import Path

__path__.append(str(Path(__file__).parents[1] / "old_paths"))  # for pickles of earlier releases
