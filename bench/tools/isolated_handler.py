"""Declares the job of the bench `isolated` for a supervisor."""

from bench.tools.isolated_jobs import KIND, note_start
from supervisor import handler

handler(KIND, isolated=True)(note_start)
