"""Cleans up the process state that a job could leave behind in its worker, or accidentally share with other jobs."""
