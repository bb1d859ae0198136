"""The step API that handlers call, with one module for each type of step."""
