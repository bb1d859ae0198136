"""Forwards a message from the old queue to pg-supervisor. The unique key deduplicates redelivered messages."""

import os

import psycopg

import after


def hand_over(message_id: str, *args, **kwargs) -> None:
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"]) as conn:
        after.welcome.at(unique_key=f"old:{message_id}", unique_for=86400).enqueue(conn, *args, **kwargs)
