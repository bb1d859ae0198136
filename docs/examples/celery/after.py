"""The shop with pg-supervisor: `SUPERVISOR_HANDLERS=after supervisor run`."""

from psycopg import Connection
from supervisor import handler


@handler("shop.welcome", max_attempts=5, timeout=30, kill_after=0)
def welcome(user_id: int) -> str:
    return f"welcome, user {user_id}"


@handler("shop.report", cron="0 3 * * *")
def report() -> str:
    return "report"


def sign_up(conn: Connection, email: str) -> None:
    with conn.transaction():
        [(user_id,)] = conn.execute("insert into users (email) values (%s) returning id", [email])
        welcome.enqueue(conn, user_id)  # the job commits with the new user
