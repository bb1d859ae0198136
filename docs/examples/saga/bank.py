"""A fake payment provider. Like a real one, it honours idempotency keys, and a database rollback does not undo it."""

import os
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path


@dataclass(frozen=True)
class Payment:
    order_id: int
    amount: int


def _folder() -> Path:
    return Path(os.environ.get("BANK_FOLDER", "bookings"))


def book(payment: Payment, idempotency_key: str) -> Payment:
    """Charge an amount, or refund it if it is negative."""
    _folder().mkdir(exist_ok=True)
    name = sha256(idempotency_key.encode()).hexdigest()
    (_folder() / f"{payment.order_id} {payment.amount} {name}").touch()
    return payment


def amounts(order_id: int) -> list[int]:
    """Return the amounts booked for an order: charges first, then refunds."""
    return sorted((int(path.name.split()[1]) for path in _folder().glob(f"{order_id} *")), reverse=True)
