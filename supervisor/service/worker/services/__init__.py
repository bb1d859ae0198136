"""What a handler can do with its `Job`."""
