"""A Celery worker that forwards each queued task to its new handler: `celery -A hand_over worker`."""

import os

import psycopg
from celery import Celery

import after

app = Celery("shop", broker="redis://localhost")


@app.task(name="shop.welcome", bind=True, acks_late=True, autoretry_for=(psycopg.Error,), max_retries=None)
def welcome(self, *args, **kwargs):
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"]) as conn:
        # Celery may deliver a task twice. The unique key prevents a second job.
        once = after.welcome.at(unique_key=f"celery:{self.request.id}", unique_for=86400)
        once.enqueue(conn, *args, **kwargs)
