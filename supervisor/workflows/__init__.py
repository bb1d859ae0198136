"""The workflow engine. README.md in this folder walks through a run and defines the terms used here."""
