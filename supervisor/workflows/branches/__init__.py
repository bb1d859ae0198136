"""Schedules the branches of a run, detects when they are idle, and ends the run."""
