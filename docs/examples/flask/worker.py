from collections.abc import Iterator

from flask import Flask
from supervisor import Job, middleware, on_worker_start

from app import create_app  # also imports the handlers


@on_worker_start
def application() -> Flask:
    return create_app()


@middleware
def in_app_context(job: Job, app: Flask = application.provided) -> Iterator[None]:
    with app.app_context():
        yield
