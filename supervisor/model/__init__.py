"""What a job and an event are: handlers, options, payloads, outcomes, cron. This package uses no database."""

from pathlib import Path

__path__.append(str(Path(__file__).parents[1] / "old_paths"))  # for pickles of earlier releases
