"""Which of a worker's jobs run in another process."""
