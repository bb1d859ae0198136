"""A worker process: it claims jobs, runs their handlers and stores the results. It has one event loop."""
