"""How a worker stores and reports the outcomes of its runs."""
