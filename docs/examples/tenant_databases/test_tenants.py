import pytest
from django.db import connections, transaction
from supervisor.testing import drain

from mysite.tenants import tenant

TENANTS = ("acme", "globex")


@pytest.fixture(autouse=True)
def shop(databases):
    import supervisor.django.handlers  # noqa: F401 - loads the tasks

    from shop import tasks

    yield tasks
    tenant.set(None)


def jobs(alias):
    with connections[alias].cursor() as cursor:
        cursor.execute("select count(*) from supervisor.job")
        return cursor.fetchone()[0]


def test_each_service_runs_the_tasks_of_its_tenant_on_that_database(shop, run_service):
    receipts = {}
    for name in TENANTS:
        tenant.set(name)
        with transaction.atomic(using=name):
            shop.Order.objects.create(pk=1, email=f"ann@{name}.example")
            shop.confirm.enqueue(1)
    for name in TENANTS:
        run_service("--database", name)
        tenant.set(name)
        assert shop.Order.objects.get().status == "confirmed, told"
        receipts[name] = shop.write_receipt.enqueue(1)
        drain(connections[name])
    tenant.set(None)
    for name in TENANTS:  # a result id includes its database alias
        assert shop.write_receipt.get_result(receipts[name].id).return_value == f"Order 1 for ann@{name}.example"


def test_a_rollback_of_the_tenants_transaction_takes_its_task_along(shop):
    with transaction.atomic(using="acme"):
        shop.write_receipt.enqueue(7)
        assert (jobs("acme"), jobs("default")) == (1, 0)
        transaction.set_rollback(True, using="acme")
    assert (jobs("acme"), jobs("default")) == (0, 0)
