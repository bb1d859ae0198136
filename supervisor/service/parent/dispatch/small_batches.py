"""Warns of limits that keep a handler's batches small, because they count jobs and not calls.

It knows the limits that the handler declares, those of its queue, and SUPERVISOR_MAX_JOBS.

Always true: each limit is reported once for a kind.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from supervisor.core.model.options import DEFAULT_QUEUE
from supervisor.core.runtime.log import get_logger

log = get_logger("parent")


class BatchLimitCheck:
    """The batch handlers of one supervisor. *limits_of* returns the limits of a queue by name."""

    def __init__(self, limits_of: Callable[[str], Mapping[str, int | None]], max_jobs: int | None) -> None:
        self._limits_of = limits_of
        self._max_jobs = max_jobs
        self._handlers: dict[str, dict[str, Any]] = {}
        self._reported: set[tuple[str, str]] = set()

    def declare(self, kinds: Mapping[str, str]) -> None:
        """Note the *kinds* of a worker, each with its declaration as JSON, and check them."""
        self._handlers = {kind: json.loads(text) for kind, text in kinds.items() if '"batch"' in text}
        self.check()

    def check(self) -> None:
        """Report the limits that are new."""
        for kind, options in self._handlers.items():
            size = options.get("diagnostics", {}).get("batch", 1)
            for reason in self._reasons(options, size) if size > 1 else ():
                if (kind, reason) not in self._reported:
                    self._reported.add((kind, reason))
                    log.warning(
                        "batch.limited",
                        kind=kind,
                        batch=size,
                        reason=f"its batches may not fill, because limits count jobs and not calls: {reason}",
                        remedy='raise or remove that limit. To limit concurrent calls, use isolated="reuse" with '
                        "max_processes, which applies to each supervisor",
                    )

    def _reasons(self, options: Mapping[str, Any], size: int) -> Iterator[str]:
        if options.get("concurrency_limit", size) < size:
            yield f"its concurrency_limit is {options['concurrency_limit']} for each key"
        if "rate_limit" in options:
            yield "its rate_limit starts the jobs of a key one by one"
        if "ordering_key" in options and "{" not in options["ordering_key"]:
            yield "all its jobs have the same ordering_key"
        queue = options.get("queue", DEFAULT_QUEUE)
        for name, limit in self._limits_of(queue).items():
            if limit is not None and limit < size:
                yield f"the queue {queue} has {name}={limit}"
        if self._max_jobs and self._max_jobs < size:
            yield f"SUPERVISOR_MAX_JOBS is {self._max_jobs}"
