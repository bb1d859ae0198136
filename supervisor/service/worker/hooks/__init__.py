"""What surrounds a handler's call: the application's hooks, spans, and the hooks of ORMs."""
