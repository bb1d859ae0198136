"""An alternative import path. Prefer `from supervisor import Results, result_of`."""

from supervisor.features.results.api import Results, result_of

__all__ = ["Results", "result_of"]
