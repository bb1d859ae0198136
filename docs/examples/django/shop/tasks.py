"""The shop's tasks and handlers. `manage.py supervisor run` imports this module automatically."""

from supervisor import Job, handler
from supervisor.django import job_atomic, task

from .models import Order


@task(max_attempts=5, timeout=30)
def write_receipt(order_id: int) -> str:
    order = Order.objects.get(pk=order_id)
    return f"Order {order.pk} for {order.email}"


@handler("order.confirm", max_attempts=5)
def confirm(job: Job, order_id: int) -> None:
    with job_atomic(job):  # commits the update and marks the job as done
        Order.objects.filter(pk=order_id).update(status="confirmed")
