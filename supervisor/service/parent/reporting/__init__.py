"""Reports on the supervisor and the database: health, metrics, throughput and running jobs."""
