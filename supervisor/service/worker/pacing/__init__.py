"""Whether a job may start now. supervisor/README.md lists what pacing guarantees."""
