"""What a job could leave behind in its worker, or share with other jobs by accident. Each module has one such thing."""
