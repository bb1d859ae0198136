"""Limits the values of the label "step", which are known only when steps run.

The workers of a supervisor agree on them through a file among their metrics files, so that more workers, or new ones,
add no series. A worker appends each name that it has not seen, and then reads the file. The first names of a kind in
the file count. So nobody waits for a lock.

Always true: a kind has at most `MAX_STEP_LABELS` values, and "other". Nothing is appended for a kind that has them all.
"""

import contextlib
import json
import os
from collections import defaultdict
from typing import Final

from supervisor.core.metrics.labels import OTHER_LABEL, bounded_label

MAX_STEP_LABELS: Final = 50


class StepLabels:
    """The values that one process knows. Without a *directory*, it shares them with nobody."""

    def __init__(self, directory: str | None) -> None:
        self._directory = directory
        self._names: defaultdict[str, set[str]] = defaultdict(set)

    def label(self, kind: str, name: str) -> str:
        """Return *name* if it is among the first names of *kind*, else "other"."""
        kind = bounded_label("kind", kind)
        names = self._names[kind]
        if name not in names and len(names) < MAX_STEP_LABELS:
            if self._directory is None:
                names.add(name)
            else:
                with contextlib.suppress(OSError):  # as on a full disk, where new series are left out too
                    self._propose(os.path.join(self._directory, "step-labels"), kind, name)
        return name if name in names else OTHER_LABEL

    def _propose(self, path: str, kind: str, name: str) -> None:
        self._read(path)
        if name not in self._names[kind] and len(self._names[kind]) < MAX_STEP_LABELS:
            with open(path, "ab", buffering=0) as file:
                file.write(f"\n{json.dumps([kind, name])}".encode())
            self._read(path)

    def _read(self, path: str) -> None:
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
            for line in file:
                with contextlib.suppress(ValueError):  # the line is still being written, or the disk was full
                    kind, name = json.loads(line)
                    if len(self._names[kind]) < MAX_STEP_LABELS:
                        self._names[kind].add(name)
