"""The processes that run jobs: the parent, its workers, and their counterparts inside an application."""
