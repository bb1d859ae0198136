"""Pause and resume all jobs of one kind, or end its quarantine.

This is the public import path. The implementation is in features/paused_kinds/api.py and control/quarantine.py.
"""

from supervisor.core.control.quarantine import end_quarantine
from supervisor.core.features.paused_kinds.api import PausedKind, pause_kind, paused_kinds, resume_kind

__all__ = ["PausedKind", "end_quarantine", "pause_kind", "paused_kinds", "resume_kind"]
