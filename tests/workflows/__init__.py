"""Durable jobs: the law of docs/workflows.md."""
