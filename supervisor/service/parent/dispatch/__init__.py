"""Decides when workers claim jobs, and from which lanes, based on notifications and polling."""
