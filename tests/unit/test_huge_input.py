"""Input that could fill the memory is refused before all of it is read."""

import pytest

from supervisor.cli.enqueue import payload_text
from supervisor.errors import InvalidJob, SettingsInvalid
from supervisor.settings import Settings


def test_a_huge_payload_or_file_of_keys_is_refused(monkeypatch, tmp_path):
    with (tmp_path / "huge").open("w+") as huge:
        huge.truncate(300 * 2**20)
        monkeypatch.setattr("sys.stdin", huge)
        with pytest.raises(InvalidJob, match="larger than"):
            payload_text("-")
    monkeypatch.setenv("SUPERVISOR_PAYLOAD_KEYS_FILE", huge.name)
    with pytest.raises(SettingsInvalid, match="larger than"):
        Settings.load()
