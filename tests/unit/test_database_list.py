"""The list of named addresses, and the ids that belong to a name."""

import itertools
import pickle
from pathlib import Path

import pytest

from supervisor.core.runtime import secrets
from supervisor.core.runtime.id_ranges import check_ranges, id_range_of
from supervisor.core.settings.databases import parse_databases
from supervisor.errors import SettingsInvalid
from supervisor.settings import Settings

EU, US = "postgresql://app:first-secret@db1,db2/shop", "postgresql://app:second-secret@db3/shop?sslmode=require"


@pytest.mark.parametrize(
    "text",
    [
        f"eu={EU},us-2={US}",
        f"eu={EU} us-2={US}",
        f"\ufeff# shards\r\neu = {EU},\r\n\r\nus-2='{US}'\r\n",
        f'{{"eu": "{EU}", "us-2": "{US}"}}',
    ],
)
def test_a_list_is_read_as_people_and_tools_write_it(text: str) -> None:
    assert list(parse_databases(text).items()) == [("eu", EU), ("us-2", US)]


def test_an_address_of_keys_and_values_has_a_line_of_its_own() -> None:
    assert parse_databases(f"eu=host=a,b dbname=shop\nuser={US}") == {"eu": "host=a,b dbname=shop", "user": US}


@pytest.mark.parametrize(
    ("given", "why"),
    [
        ({"databases": US}, "does not begin with a name"),
        ({"databases": "password=first-secret host=db"}, "without a name"),
        ({"databases": f"eu={EU},{US}"}, "two connection strings"),
        ({"databases": f"eu={EU},eu={US}"}, "named twice"),
        ({"databases": f'{{"eu": "{EU}", "eu": "{US}"}}'}, "named twice"),
        ({"databases": f"eu={EU},us={EU}"}, "the same connection string"),
        ({"databases": f"e.u={EU}"}, "letters, digits"),
        ({"databases": f"{{eu: {EU}}}"}, "not JSON"),
        ({"databases": "{}"}, "names no database"),
        ({"databases": f"eu={EU}", "database_url": US}, "both set"),
        ({"databases": f"eu={EU}", "listen_database_url": US}, "SUPERVISOR_LISTEN_DATABASES"),
        ({"databases": f"eu={EU}", "listen_databases": f"us={US}"}, "names 'us'"),
        ({"databases": f"eu={EU}", "database_name": "us"}, "it has eu"),
        ({"database_url": EU, "database_name": "a'b"}, "letters, digits"),
    ],
)
def test_a_wrong_list_is_refused_without_its_passwords(given: dict[str, str], why: str) -> None:
    with pytest.raises(SettingsInvalid, match=why) as refused:
        Settings.load(**given)
    assert "-secret" not in str(refused.value)


def test_the_chosen_database_has_its_own_urls_and_none_of_the_others() -> None:
    listed = {"databases": f"eu={EU},us={US}", "listen_databases": "us=postgresql://direct/shop"}
    assert "-secret" not in repr(Settings.load(**listed)) + str(Settings.load(**listed).redacted())
    eu, us = (Settings.load(**listed, database_name=name) for name in ("eu", "us"))
    assert eu.database_url is not None
    assert (eu.database_url.get_secret_value(), eu.listen_database_url, eu.database_names) == (EU, None, ())
    assert us.redacted()["listen_database_url"] == "postgresql://direct/shop"
    assert b"second-secret" not in pickle.dumps(eu)


def test_a_new_password_in_the_file_reaches_the_database_that_it_belongs_to(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "databases"
    file.write_text(f"eu={EU}\nus={US}\n")
    handed = pickle.dumps(Settings.load(databases_file=str(file), database_name="us"))
    monkeypatch.setattr(secrets, "_sources", {})
    pickle.loads(handed)  # as a worker gets them
    file.write_text(f"us={US.replace('second', 'third')}\neu={EU}\n")
    assert [one.read().secrets for one in secrets.sources()] == [("third-secret",)]


def test_the_range_of_a_name_is_the_same_in_every_release() -> None:
    assert [id_range_of(name)[0] for name in ("default", "eu", "shard_1")] == [
        1,
        5_284_000_000_000_000,
        3_077_000_000_000_000,
    ]


def test_numbered_names_share_no_range_and_all_ids_fit_into_javascript() -> None:
    ranges = sorted((id_range_of(f"shard_{number}") for number in range(9006)), key=lambda ids: ids[0])
    assert all(one[-1] < other[0] for one, other in itertools.pairwise([id_range_of("default"), *ranges]))
    assert ranges[-1][-1] < 2**53


def test_two_names_with_one_range_are_refused() -> None:
    twin = next(name for number in itertools.count() if id_range_of(name := f"t{number}") == id_range_of("eu"))
    check_ranges(["eu", "us", "default"])
    with pytest.raises(SettingsInvalid, match=f"'eu' and '{twin}' would share"):
        Settings.load(databases=f"eu={EU},{twin}={US}")


def test_a_dictionary_of_python_is_refused_with_the_right_form():
    with pytest.raises(SettingsInvalid, match=r"is not JSON.*write eu="):
        Settings.load(databases=str({"eu": EU, "us-2": US}))
