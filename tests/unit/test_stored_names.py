"""Errors and results name our classes as every release has, wherever their modules are now."""

from importlib import import_module

import pytest

from supervisor import Reject
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.stored_names import real_name, stored_name
from supervisor.workflows.values.error_texts import from_text
from tests.support.service import ROOT

STORED = "supervisor.model.outcome"


def test_each_module_has_a_stored_name_that_leads_back_to_it():
    files = [file for file in (ROOT / "supervisor").glob("*/*/**/*.py") if "__pycache__" not in file.parts]
    names = [".".join(file.relative_to(ROOT).with_suffix("").parts) for file in files]
    assert [name for name in names if real_name(stored_name(name)) != name] == []
    assert {stored_name(name).split(".")[1] for name in names}.isdisjoint({"core", "service", "tools", "workflows"})
    assert stored_name("shop.core.model.Reject") == "shop.core.model.Reject"


def test_the_text_of_an_error_names_the_class_as_0_10_did_and_rebuilds_it():
    text = Outcome.failed(Reject("no")).error
    assert f"  class: {STORED}.Reject" in text
    assert isinstance(from_text(text, pytest.fail), Reject)
    assert import_module(real_name(STORED)).Reject is Reject
