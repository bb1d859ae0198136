from django.db import connection, transaction
from django.http import HttpRequest, JsonResponse
from django.views.decorators.csrf import csrf_exempt

from .models import Order
from .tasks import confirm, write_receipt


@csrf_exempt  # lets you place an order with curl
def orders(request: HttpRequest) -> JsonResponse:
    if request.method != "POST":
        return JsonResponse({"orders": list(Order.objects.values())})
    with transaction.atomic():
        order = Order.objects.create(email=request.POST["email"])
        write_receipt.enqueue(order.pk)  # both jobs exist only if the order is committed
        confirm.enqueue(connection, order_id=order.pk)
    return JsonResponse({"id": order.pk}, status=201)
