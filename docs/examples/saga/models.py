"""The tables of the shop."""

from sqlalchemy import BigInteger
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column


class Base(DeclarativeBase):
    pass


class Product(Base):
    __tablename__ = "products"

    name: Mapped[str] = mapped_column(primary_key=True)
    price: Mapped[int]
    stock: Mapped[int]


class Order(Base):
    __tablename__ = "orders"

    id: Mapped[int] = mapped_column(primary_key=True)
    product: Mapped[str]
    count: Mapped[int]
    status: Mapped[str] = mapped_column(default="new")
    documents: Mapped[str | None]
    job_id: Mapped[int | None] = mapped_column(BigInteger)
