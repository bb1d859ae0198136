"""What a worker holds: its session, its jobs, and its room for more."""
