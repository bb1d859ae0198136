"""The README's Django example stores an order and its task, or neither."""

from tests.support.django_projects import Project
from tests.support.pages import examples

MODELS = """
from django.db import models

class Order(models.Model):
    email = models.TextField()
"""
ORDER_TWICE = """
from django.db import IntegrityError
from shop.tasks import place_order

place_order("ada@example.com")
try:
    place_order("ada@example.com")
except IntegrityError:  # at the commit, after the enqueue
    print("rolled back")
"""


def test_the_task_exists_only_if_the_order_does(db, tmp_path):
    [example] = examples("README.md", __file__)
    db.execute("create table shop_order (id serial, email text unique deferrable initially deferred)")
    project = Project(tmp_path, db)
    project.write("shop/models.py", MODELS)
    project.write("shop/tasks.py", example.code)

    assert "rolled back" in project.shell(ORDER_TWICE)

    assert db.rows("select id from shop_order") == [(1,)]
    assert db.rows("select payload -> 'args' from supervisor.job") == [([1],)]
    assert "receipt for ada@example.com" in project.run()
