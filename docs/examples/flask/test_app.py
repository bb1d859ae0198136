import subprocess
import sys

import psycopg
import pytest
from supervisor.testing import drain, provide

import worker
from app import create_app
from models import Order, db


@pytest.fixture
def app(supervisor_db, monkeypatch):
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", supervisor_db)
    app = create_app()
    with app.app_context():
        db.create_all()
        engine = db.engine
    yield app
    engine.dispose()


def test_an_order_is_confirmed(app, supervisor_db):
    client = app.test_client()
    order_id = client.post("/orders", data={"email": "ann@example.org"}).json["id"]

    with provide(worker.application, app), psycopg.connect(supervisor_db) as conn:
        [ran] = drain(conn)
    assert ran.status == "done", ran.error

    assert client.get(f"/orders/{order_id}").json == {"status": "confirmed"}


def test_each_line_of_a_file_is_imported_once(app, supervisor_db, tmp_path):
    emails = [f"{number}@example.org" for number in range(4500)]
    (tmp_path / "orders.txt").write_text("\n".join(emails))
    app.test_cli_runner().invoke(args=["import-orders", str(tmp_path / "orders.txt")])

    with provide(worker.application, app), psycopg.connect(supervisor_db) as conn:
        [ran] = drain(conn)
    assert ran.status == "done", ran.error

    with app.app_context():
        assert sorted(db.session.scalars(db.select(Order.email))) == sorted(emails)


def test_the_service_confirms_many_orders(app):
    client = app.test_client()
    ids = [client.post("/orders", data={"email": "ann@example.org"}).json["id"] for _ in range(20)]

    command = "supervisor run --handlers worker --processes 1 --health-port off --until-idle 1s"
    subprocess.run([sys.executable, "-m", *command.split()], check=True, timeout=60)

    assert {client.get(f"/orders/{order_id}").json["status"] for order_id in ids} == {"confirmed"}
