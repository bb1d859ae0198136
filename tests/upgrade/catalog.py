"""Reads the definitions of a schema's functions."""

FUNCTIONS = "select pg_get_functiondef(oid) from pg_proc where pronamespace = 'supervisor'::regnamespace order by 1"
