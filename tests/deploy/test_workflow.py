"""The GitHub workflow is valid, and only calls make targets."""

import subprocess

import yaml

from tests.deploy.shipped import tool
from tests.support.service import ROOT

WORKFLOW = ROOT / ".github/workflows/test.yml"


def test_actionlint_finds_nothing():
    done = subprocess.run([tool("actionlint"), WORKFLOW], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_command_is_a_make_target():
    steps = [step for job in yaml.safe_load(WORKFLOW.read_text())["jobs"].values() for step in job["steps"]]
    commands = [step["run"].split()[:2] for step in steps if "run" in step]
    assert commands == [["make", "check"], ["make", "demo"], ["make", "test"]]
