"""All that is guessed about a handler that is not strict."""
