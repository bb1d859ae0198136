"""The checks, one module per subject. Each check is a function that takes a Context and returns its verdicts."""
