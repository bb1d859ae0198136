"""Serializes step results and exceptions to JSON, and restores them."""
