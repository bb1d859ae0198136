"""The engine of jobs with many steps. README.md in this folder explains one run, and has a map."""
