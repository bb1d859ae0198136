"""What is stored about a job, and which stored step belongs to which call."""
