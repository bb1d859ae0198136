"""Importing this wraps threads, before the product does."""

from tests.durable.programs.start import wrap_threads

wrap_threads()
