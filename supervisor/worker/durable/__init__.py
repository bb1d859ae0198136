"""Durable jobs: the journal of their steps, and the runs that follow it."""
