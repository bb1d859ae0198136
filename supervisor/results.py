"""An alternative import path. Prefer `from supervisor import Results, result_of`."""

from supervisor.client.results import Results, result_of

__all__ = ["Results", "result_of"]
