"""Each test creates a bad condition. The doctor must find it, and the printed remedy must cure it."""
