"""The command line, and the diagnostics and trials behind its commands."""
