"""Pause and resume all jobs of one kind.

This is the public import path. The implementation is in features/paused_kinds/api.py.
"""

from supervisor.features.paused_kinds.api import PausedKind, pause_kind, paused_kinds, resume_kind

__all__ = ["PausedKind", "pause_kind", "paused_kinds", "resume_kind"]
