"""Inferred replay: the heuristics and monkey patches for handlers that are not strict."""
