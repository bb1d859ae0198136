"""Utilities that every process uses: logging, clocks, exit codes, secrets and the health server."""
