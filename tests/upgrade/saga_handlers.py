"""A saga with child jobs of two types and a child saga. A reversal fails while its name is in the table `outage`."""

import os
from dataclasses import dataclass

import psycopg

from supervisor import Cancel, Retry, SyncJob, handler, workflow


@dataclass
class Disk:
    name: str


@dataclass
class Address:
    name: str


def _call(what: str) -> None:
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"], autocommit=True) as conn:
        if conn.execute("select from outage where what = %s", [what]).rowcount:
            raise Cancel("down") if what == "verify" else Retry(after=3600)
        conn.execute("insert into effect (what) values (%s)", [what])


def create(name: str) -> Address:
    _call(name)
    return Address(name)


def remove(part: Disk | Address) -> None:
    _call(f"undo {part.name}")


address = handler("address")(create)


@workflow("database", compensate={"create": remove})
def database(job: SyncJob) -> Address:
    created = job.step("create", create, "database")
    job.step("verify", _call, "verify")
    return created


@workflow("site", compensate={"charge": remove, "parts": remove})
def site(job: SyncJob) -> None:
    job.step("charge", create, "charge")
    job.gather("parts", [*map(address.new_job, "abc"), database.new_job()])
