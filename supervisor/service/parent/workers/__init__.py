"""Starts, monitors and stops the supervisor's child processes, and recovers the jobs of dead workers."""
