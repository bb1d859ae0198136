"""Operator actions on jobs, shared by the Python API, the command line, the dashboard, Django's admin and MCP."""
