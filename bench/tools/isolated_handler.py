"""Declares the job of the bench `isolated` for a supervisor."""

from bench.tools.isolated_jobs import KIND, REUSING_KIND, note_start
from supervisor import handler

handler(KIND, isolated=True)(note_start)
handler(REUSING_KIND, isolated="reuse")(note_start)
