"""The shop with Celery: `celery -A before worker --beat`."""

from celery import Celery
from celery.schedules import crontab
from psycopg import Connection

app = Celery("shop", broker="redis://localhost")
app.conf.beat_schedule = {"report": {"task": "shop.report", "schedule": crontab(hour=3, minute=0)}}


@app.task(name="shop.welcome", autoretry_for=(ConnectionError,), retry_backoff=True, max_retries=4, time_limit=30)
def welcome(user_id):
    return f"welcome, user {user_id}"


@app.task(name="shop.report")
def report():
    return "report"


def sign_up(conn: Connection, email: str) -> None:
    with conn.transaction():
        row = conn.execute("insert into users (email) values (%s) returning id", [email]).fetchone()
    welcome.delay(row[0])  # lost if the process dies before this line, or if the broker is down
