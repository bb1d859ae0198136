"""The recorded steps of a job, and how a replay matches calls to them."""
