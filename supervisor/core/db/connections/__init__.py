"""Connections to PostgreSQL: the supervisor's own, those lent to handlers, and the dashboard's."""
