"""What a handler can call: one file for each sort of step."""
