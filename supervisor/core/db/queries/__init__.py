"""Typed functions for the SQL statements that the package sends, with one module per caller."""
