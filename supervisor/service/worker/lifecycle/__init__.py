"""How a worker connects its parts, reports its state and ends."""
