"""Installs and upgrades the queue's schema: migrations, SQL functions, roles, and databases for tests."""
