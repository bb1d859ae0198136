"""Typed functions for the SQL statements that the package sends, with one module per caller."""

from pathlib import Path

__path__.append(str(Path(__file__).parents[2] / "old_paths"))  # for pickles of earlier releases
