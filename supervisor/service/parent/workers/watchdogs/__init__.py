"""When a worker must be killed or recycled."""
