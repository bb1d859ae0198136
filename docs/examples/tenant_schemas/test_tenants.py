import subprocess
import sys

from django.db import transaction

TENANTS = ("acme", "globex")


def test_tasks_and_their_children_run_in_the_schema_of_their_tenant(run_service):
    from django_tenants.utils import schema_context

    from customers.models import Customer
    from shop.models import Order
    from shop.tasks import confirm

    for name in (*TENANTS, "idle"):
        Customer(schema_name=name).save(verbosity=0)
        with schema_context(name), transaction.atomic():
            Order.objects.create(pk=1, email=f"ann@{name}.example")
            confirm.enqueue(1)
            transaction.set_rollback(name == "idle")
    with schema_context("idle"):
        Order.objects.create(pk=1, email="after the rollback")

    subprocess.run([sys.executable, "manage.py", "supervisor", "check"], check=True, timeout=120)
    run_service()

    for name in TENANTS:
        with schema_context(name):
            assert Order.objects.get().status == "confirmed, told"
    with schema_context("idle"):
        assert Order.objects.get().status == "new"
