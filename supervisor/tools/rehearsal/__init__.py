"""Dry runs of retries. caller.py starts them, and supervisor/rehearsal.py has the public names."""
