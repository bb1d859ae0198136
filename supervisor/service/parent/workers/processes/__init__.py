"""How child processes start and end."""
