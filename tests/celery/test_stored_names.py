"""A task's result names one of our exceptions as every release has."""

from supervisor import Reject
from tests.celery import shop


def test_one_of_our_exceptions_is_stored_under_its_lasting_name_and_read_as_itself():
    stored = shop.app.backend.prepare_exception(Reject("no"), "json")

    assert stored["exc_module"] == "supervisor.model.outcome"
    assert type(shop.app.backend.exception_to_python(stored)) is Reject
