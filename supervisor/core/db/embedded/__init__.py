"""The embedded PostgreSQL server, for local development and `supervisor demo`."""
