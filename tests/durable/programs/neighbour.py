"""Importing this wraps threads, as a tracing library does."""

from tests.durable.programs.start import wrap_threads

wrap_threads()
