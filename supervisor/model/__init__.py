"""The data model: handlers, options, payloads, outcomes, events and schedules. Nothing here uses a database."""

from pathlib import Path

__path__.append(str(Path(__file__).parents[1] / "old_paths"))  # for pickles of earlier releases
