"""Importing this wraps threads, as a tracing library does."""

from tests.workflows.programs.start import wrap_threads

wrap_threads()
