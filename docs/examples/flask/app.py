"""A shop with one table. Run it with `flask run`."""

import os

import click
from flask import Flask, request
from sqlalchemy import make_url

from imports import import_orders
from jobs import confirm
from models import Order, db


def create_app() -> Flask:
    app = Flask(__name__)
    url = make_url(os.environ["SUPERVISOR_DATABASE_URL"])
    app.config["SQLALCHEMY_DATABASE_URI"] = url.set(drivername="postgresql+psycopg")
    db.init_app(app)

    @app.post("/orders")
    def add_order():
        order = Order(email=request.form["email"])
        db.session.add(order)
        db.session.flush()  # assigns order.id
        confirm.enqueue(db.session, order_id=order.id)  # the job exists only if the order is committed
        db.session.commit()
        return {"id": order.id}, 201

    @app.cli.command("import-orders")
    @click.argument("path", type=click.Path(exists=True, resolve_path=True))
    def start_import(path: str):
        import_orders.enqueue(db.session, path=path)
        db.session.commit()

    @app.get("/orders/<int:order_id>")
    def show_order(order_id: int):
        return {"status": db.get_or_404(Order, order_id).status}

    return app
