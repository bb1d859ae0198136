"""Durable jobs: the law of docs/durable.md."""
