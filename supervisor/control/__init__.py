"""What operators do. Python, the command line, the dashboard, Django's admin and MCP all go through here."""
