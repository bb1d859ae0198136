"""What becomes of a worker's jobs if it dies, freezes or loses its lease."""
