"""How a worker calls and stops handlers."""
