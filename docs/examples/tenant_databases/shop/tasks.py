from supervisor.django import TaskContext, job_atomic, task

from .models import Order


@task(takes_context=True)
def confirm(context: TaskContext, order_id: int) -> None:
    with job_atomic(context.job):
        Order.objects.filter(pk=order_id).update(status="confirmed")
        write_receipt.enqueue(order_id)


@task
def write_receipt(order_id: int) -> str:
    order = Order.objects.get(pk=order_id)
    Order.objects.filter(pk=order_id, status="confirmed").update(status="confirmed, told")
    return f"Order {order.pk} for {order.email}"
