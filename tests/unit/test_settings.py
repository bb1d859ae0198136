"""Settings: all problems are reported together, with helpful messages that never show a secret."""

import pickle
import subprocess
import sys
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from psycopg.conninfo import conninfo_to_dict

from supervisor.core.runtime import secrets
from supervisor.errors import SettingsInvalid
from supervisor.service.worker.starting import preload_names
from supervisor.settings import QueueWeight, Settings, document, parse_queues, unknown_variables
from tests.unit.passwords import PASSWORDS, quoted


@pytest.fixture(autouse=True)
def _clean(monkeypatch: pytest.MonkeyPatch) -> None:
    import os

    for name in list(os.environ):
        if name.startswith("SUPERVISOR_"):
            monkeypatch.delenv(name)


def problems(**flags: Any) -> list[str]:
    with pytest.raises(SettingsInvalid) as caught:
        Settings.load(**flags)
    assert caught.value.__cause__ is None
    assert caught.value.__suppress_context__
    return caught.value.problems


def test_the_defaults_are_consistent() -> None:
    settings = Settings.load()
    assert settings.database_url is None
    assert settings.schema_ == "supervisor"
    assert settings.handlers == ("handlers",)
    assert settings.queues == (QueueWeight("*", 1),)
    assert settings.renew_every_s == pytest.approx(10.0)
    assert settings.processes >= 1


def test_flags_go_before_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUPERVISOR_CONCURRENCY", "3")
    monkeypatch.setenv("SUPERVISOR_SCHEMA", "jobs")
    monkeypatch.setenv("SUPERVISOR_HANDLERS", "shop.jobs, mail")
    monkeypatch.setenv("SUPERVISOR_LOG_LEVEL", "WARNING")
    settings = Settings.load(concurrency=5, prefetch=None)
    assert (settings.concurrency, settings.prefetch, settings.schema_) == (5, None, "jobs")
    assert settings.handlers == ("shop.jobs", "mail")
    assert settings.log_level == "warning"
    assert Settings.load(schema="other").schema_ == "other"


def test_an_empty_variable_counts_as_unset_but_not_for_the_database(monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty address in a deployment must not start an embedded database there."""
    monkeypatch.setenv("SUPERVISOR_CONCURRENCY", "")
    assert Settings.load().concurrency == 10
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", "")
    assert problems() == ["SUPERVISOR_DATABASE_URL is set but empty: unset it or give a URL"]


def test_all_problems_are_reported_at_once_one_line_each(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUPERVISOR_CONCURRENCY", "0")
    monkeypatch.setenv("SUPERVISOR_LEASE_S", "soon")
    monkeypatch.setenv("SUPERVISOR_SCHEMA", 'a"b')
    monkeypatch.setenv("SUPERVISOR_QUEUES", "a,b*2,a")
    found = problems(max_jobs=0, colour="red")
    assert [line.partition("=")[0].partition(" ")[0] for line in found] == [
        "SUPERVISOR_SCHEMA",
        "SUPERVISOR_QUEUES",
        "SUPERVISOR_CONCURRENCY",
        "SUPERVISOR_LEASE_S",
        "SUPERVISOR_MAX_JOBS",
        "colour",
    ]
    assert "SUPERVISOR_QUEUES=a,b*2,a: queue 'a' is named twice" in found
    assert all("\n" not in line for line in found)


def test_settings_are_checked_against_each_other_with_numbers() -> None:
    assert problems(lease_s=3, renew_every_s=2) == [
        "lease_s=3 must be at least 3 x renew_every_s=2: one late renewal must not cost a running job its lease"
    ]
    assert Settings.load(lease_s=0.7).renew_every_s == pytest.approx(0.7 / 3)
    assert "retry_base_s=10 must not be above retry_cap_s=5" in problems(retry_base_s=10, retry_cap_s=5)
    [line] = problems(listen_database_url="postgresql://h/d")
    assert "listen_database_url is set but database_url is not" in line


@pytest.mark.parametrize("bad", ["nan", "inf", "-1", "1e99"])
def test_lengths_of_time_are_finite_and_sane(monkeypatch: pytest.MonkeyPatch, bad: str) -> None:
    monkeypatch.setenv("SUPERVISOR_DRAIN_TIMEOUT_S", bad)
    [line] = problems()
    assert line.startswith(f"SUPERVISOR_DRAIN_TIMEOUT_S={bad}: ")


def test_the_health_port_accepts_off_none_and_auto() -> None:
    assert [Settings.load(health_port=port).health_port for port in (0, "off", "none", "auto", "8080")] == [
        None,
        None,
        None,
        0,
        8080,
    ]


def test_a_variable_that_kubernetes_set_is_recognised(monkeypatch: pytest.MonkeyPatch) -> None:
    """A Service named supervisor-health makes Kubernetes set SUPERVISOR_HEALTH_PORT in every pod."""
    monkeypatch.setenv("SUPERVISOR_HEALTH_PORT", "tcp://10.0.0.7:9090")
    [line] = problems()
    assert "enableServiceLinks: false" in line


def test_the_variables_that_the_service_sets_itself_are_not_reported() -> None:
    own = [value for name, value in vars(preload_names).items() if name.endswith("_VARIABLE")]
    assert own
    assert unknown_variables(dict.fromkeys(own, "[]")) == []
    assert len(unknown_variables({"_SUPERVISOR_LEASE_S": "5"})) == 1


def test_misspelt_variables_are_reported_and_unrelated_ones_are_not() -> None:
    lines = unknown_variables({"SUPERVISOR_CONCURENCY": "4", "SUPERVISOR_PORT": "tcp://1.2.3.4:1", "PATH": "/bin"})
    assert lines == ["SUPERVISOR_CONCURENCY is not a setting and has no effect: did you mean SUPERVISOR_CONCURRENCY?"]
    assert "did you mean" not in unknown_variables({"SUPERVISOR_REPLAY": "strict"})[0]


def test_queues() -> None:
    assert parse_queues("critical*4, default*2,bulk") == (("critical", 4), ("default", 2), ("bulk", 1))
    assert parse_queues('["a*b", "**3"]') == (("a*b", 1), ("*", 3))
    for bad in ("", "a,,b", "a*0", '["a*-1"]', "a*2.5", "a*+1", "a*1001", '["a\\nb"]', "x" * 129):
        with pytest.raises(ValueError, match="queue"):
            parse_queues(bad)


@pytest.mark.parametrize(
    "around", ["{}", '"{}"', "'{}'", "{}\r", "\ufeff{}", "{} \n", '"{}"\r\n', "\u201c{}\u201d", "\u00a0{} "]
)
def test_quotes_and_whitespace_around_a_value_are_stripped(monkeypatch: pytest.MonkeyPatch, around: str) -> None:
    """One reader parses every setting, whether it comes from a variable or from the command line."""
    given = {
        "database_url": "postgresql://bob:s3cretPart@db/shop",
        "schema": "jobs",
        "queues": "critical*4,default",
        "handlers": "shop.jobs,mail",
        "processes": "3",
        "lease_s": "12.5",
        "wake": "FALSE",
        "log_level": "Warning",
        "log_format": "json",
        "health_host": "0.0.0.0",
        "health_port": "off",
        "dashboard_allowed_hosts": "jobs.example,ops.example",
        "consume_url": "nats://broker",
        "consume": "orders.created=order.created",
        "consumer": "billing",
        "traces": "off",
        "run_dir": "/tmp/run",
    }
    meant = Settings.load(**given)
    assert Settings.load(**{key: around.format(text) for key, text in given.items()}) == meant
    for key, text in given.items():
        monkeypatch.setenv(f"SUPERVISOR_{key.upper()}", around.format(text))
    assert Settings.load() == meant
    assert meant.wake is False
    assert meant.queues == (("critical", 4), ("default", 1))


@pytest.mark.parametrize("nothing", ["", " ", '""', "''\r", "\ufeff"])
def test_a_value_of_nothing_but_quotes_is_none(monkeypatch: pytest.MonkeyPatch, nothing: str) -> None:
    monkeypatch.setenv("SUPERVISOR_CONCURRENCY", nothing)
    assert Settings.load().concurrency == 10
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", nothing)
    assert problems() == ["SUPERVISOR_DATABASE_URL is set but empty: unset it or give a URL"]


LISTS = {  # each setting that is a list, and items for it
    "queues": ("a", "b"),
    "exclude_queues": ("a", "b"),
    "handlers": ("a", "b.c"),
    "dashboard_allowed_hosts": ("a.example", "b.example"),
    "consume": ("a=k", "b=l"),
    "patches_off": ("seeds", "programs"),
    "keep_history_by": ("kind:a=1h", "queue:b=2d"),
    "keep_dead_by": ("kind:a=1h", "queue:b=2d"),
    "direct_hosts": ("a.example", "b.example:6432"),
}


def test_every_list_is_taken_with_commas_and_as_json() -> None:
    lists = {key for key, one in Settings.model_fields.items() if str(one.annotation).startswith("tuple")}
    assert lists == set(LISTS), "give the new list its items here"
    for key, (one, two) in LISTS.items():
        more = {"consume_url": "nats://b", "consumer": "c"} if key == "consume" else {}
        expected = getattr(Settings.load(**{key: f"{one},{two}"}, **more), key)
        assert len(expected) == 2
        for text in (
            f'["{one}","{two}"]',
            f'[ "{one}", "{two}" ]\r\n',
            f'\'["{one}", "{two}"]\'',
            f" {one} , {two} ",
        ):
            assert getattr(Settings.load(**{key: text}, **more), key) == expected, text
        unclear = (f"[{one},{two}]", f'["{one}",', f'{one},"{two}', f'["{one}", 7]', f'"{one}', f"['{one}', '{two}']")
        for text in (*unclear, f'"{one}","{two}"', f"{one} {two}", f"{one};{two}", f"({one},{two})"):
            [line] = problems(**{key: text}, **more)
            assert line.startswith(f"SUPERVISOR_{key.upper()}="), line
            assert "or a JSON list" in line


def test_weights_and_kinds_are_taken_from_json_too() -> None:
    weighted = (("critical", 4), ("default", 1))
    for text in ('["critical*4","default"]', '{"critical": 4, "default": 1}', '[["critical", 4], "default"]'):
        assert parse_queues(text) == weighted
    assert Settings.load(consume='{"orders.>": "order"}', consume_url="nats://b", consumer="c").consume == (
        ("orders.>", "order"),
    )
    assert parse_queues('["[odd]"]') == (("[odd]", 1),), "any name can be written as JSON"
    for text, reason in (
        ("a,b,", "the extra comma"),
        ('a,b"', "plain name"),
        ("[a,b]", "shell"),
        ("[]", "queue"),
    ):
        with pytest.raises(ValueError, match=reason):
            parse_queues(text)


def test_units_are_taken_where_they_can_be_meant_in_one_way() -> None:
    for text, seconds in (("5s", 5), ("500ms", 0.5), ("2m", 120), ("1h30m", 5400), ("1 day", 86400), ("3e1", 30)):
        assert Settings.load(drain_timeout_s=text).drain_timeout_s == seconds
    assert Settings.load(keep_history_days="2w").keep_history_days == 14
    assert Settings.load(max_rss_mb="300MiB").max_rss_mb == 300
    for setting, text in (("drain_timeout_s", "5M"), ("drain_timeout_s", "5 apples"), ("max_rss_mb", "1GB")):
        [line] = problems(**{setting: text})
        assert line.startswith(f"SUPERVISOR_{setting.upper()}={text}: is not a number with a valid unit")
    [line] = problems(concurrency="5s")
    assert line.startswith("SUPERVISOR_CONCURRENCY=5s: ")


@pytest.mark.parametrize("way", ["variable", "file"])
def test_a_password_keeps_its_quotes_and_spaces(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, way: str) -> None:
    monkeypatch.setenv("SUPERVISOR_DASHBOARD_USER", "ann")
    for given, password in (("pass word ", "pass word "), ('"quoted"', '"quoted"'), ("plain1\r\n", "plain1")):
        if way == "file":
            (tmp_path / "word").write_bytes(b"\xef\xbb\xbf" + given.encode())
            monkeypatch.setenv("SUPERVISOR_DASHBOARD_PASSWORD_FILE", str(tmp_path / "word"))
        else:
            monkeypatch.setenv("SUPERVISOR_DASHBOARD_PASSWORD", given)
        settings = Settings.load()
        assert settings.dashboard_password is not None
        assert settings.dashboard_password.get_secret_value() == password
        odd = settings.odd_words()
        assert len(odd) == (password != "plain1")
        assert password not in " ".join(odd)


def test_a_secret_file_of_a_windows_shell_is_read(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "url").write_text("postgresql://bob:pw@db/shop\r\n", encoding="utf-8-sig")
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL_FILE", str(tmp_path / "url"))
    url = Settings.load().database_url
    assert url is not None
    assert url.get_secret_value() == "postgresql://bob:pw@db/shop"
    (tmp_path / "url").write_text("postgresql://bob:pw@db/shop", encoding="utf-16")
    assert problems() == [f"SUPERVISOR_DATABASE_URL_FILE={tmp_path / 'url'}: cannot be read: save it as UTF-8"]


def test_each_variable_that_is_no_setting_is_named_with_the_nearest_one() -> None:
    meant = {
        "SUPERVISOR_QUEUE": "SUPERVISOR_QUEUES",
        "SUPERVISOR_DATABASEURL": "SUPERVISOR_DATABASE_URL",
        "SUPERVISOR_HEALT_PORT": "SUPERVISOR_HEALTH_PORT",
        "SUPERVISER_CONCURRENCY": "SUPERVISOR_CONCURRENCY",
        "\ufeffSUPERVISOR_SCHEMA": "SUPERVISOR_SCHEMA",
        "SUPERVISOR_QUEUES_FILE": "SUPERVISOR_QUEUES",
    }
    for name, setting in meant.items():
        [line] = unknown_variables({name: "4"})
        assert f"did you mean {setting}?" in line
        assert line.isprintable()
    [line] = unknown_variables({"SUPERVISOR_THREADS_PER_CORE": "4"})
    assert "docs/reference/settings.md" in line
    others = {
        "SUPERVISOR_SERVICE_HOST": "10.0.0.1",
        "SUPERVISOR_HEALTH_SERVICE_PORT_HTTP": "9090",
        "SUPERVISOR_PORT_9090_TCP_ADDR": "10.0.0.1",
        "SUPERVISOR_ENABLED": "1",
        "SUPERVISOR_PROCESS_NAME": "jobs",
    }
    assert unknown_variables(others) == []


@pytest.mark.parametrize("password", PASSWORDS)
@pytest.mark.parametrize("form", ["raw URL", "encoded URL", "pairs"])
def test_any_password_reaches_the_driver_whole(password: str, form: str) -> None:
    text = {
        "raw URL": f"postgresql://bob:{password}@db.example:5433,db2/shop?sslmode=disable",
        "encoded URL": f"postgres://bob:{quote(password, safe='')}@db.example:5433,db2/shop?sslmode=disable",
        "pairs": f"user=bob  password = {quoted(password)} host='db.example,db2' dbname=shop",
    }[form]
    address = secrets.parse(text)
    known = conninfo_to_dict(address.text)
    # A raw %41 is read as an A: a URL that is valid as it stands means what it says.
    assert known["password"] == password
    assert (known["user"], known["host"], known["dbname"]) == ("bob", "db.example,db2", "shop")
    assert address.secrets == (password,)


@pytest.mark.parametrize(
    ("text", "known"),
    [
        ("postgresql+psycopg://bob:pw@db/shop", {"host": "db"}),
        ("postgresql+asyncpg://bob:pw@db/shop?ssl=require", {"host": "db", "sslmode": "require"}),
        ("postgresql+psycopg2://bob:pw@/shop?host=/var/run/postgresql", {"host": "/var/run/postgresql"}),
        ("postgresql+psycopg://bob:pw@/shop?host=a:5433&host=b:5434", {"host": "a,b", "port": "5433,5434"}),
        ("postgres://bob:pw@db:5433/shop?ssl=true", {"host": "db", "port": "5433", "sslmode": "require"}),
        ("postgis://bob:pw@%2Fcloudsql%2Fone/shop", {"host": "/cloudsql/one"}),
        ("postgresql://bob:pw@db/shop?options=-csearch_path=a,b", {"options": "-csearch_path=a,b"}),
        ("postgresql://bob:pw@[::1],h2:1/shop?target_session_attrs=read-write", {"host": "::1,h2"}),
        ("postgresql://db/shop?user=bob&password=pw", {"host": "db"}),
        ("'host=db user=bob password=pw dbname=shop'", {"host": "db"}),
    ],
)
def test_urls_of_psql_sqlalchemy_and_django_are_taken(text: str, known: dict[str, str]) -> None:
    url = Settings.load(database_url=text).database_url
    assert url is not None
    found = conninfo_to_dict(url.get_secret_value())
    assert found | known | {"user": "bob", "password": "pw", "dbname": "shop"} == found


@pytest.mark.parametrize("option", ["pgbouncer", "connection_limit", "prepared_statement_cache_size", "conn_max_age"])
def test_an_option_of_another_client_is_named(option: str) -> None:
    [line] = problems(database_url=f"postgresql://bob:s3cretPart@db/shop?sslmode=require&{option}=1")
    assert f"the option {option!r}" in line
    assert "s3cretPart" not in line


@pytest.mark.parametrize(
    "text",
    [
        "bob:s3cretPart@db/shop",
        "mysql://bob:s3cretPart@db/shop",
        "jdbc:postgresql://db/shop?user=bob&password=s3cretPart",
        "postgresql://bob:x?s3cretPart=1@db:port/shop",
        "postgresql://bob:s3cretPart@db:99999/shop",
        "postgresql://bob:s3cretPart@db:port/shop",
        "postgresql://bob:s3cretPart@db/shop?s3cretPart=1",
        "postgresql://bob:s3cretPart",
        "host=db password=my s3cretPart",
        "host=db password=my s3cretPart=x",
        "host=db password='s3cretPart",
        "host=db password=s3cretPart port=s3cretPart",
        "s3cretPart",
        "host=db password=s3cretPart\nx",
    ],
)
@pytest.mark.parametrize("way", ["flag", "environment", "file"])
def test_a_malformed_url_is_refused_without_quoting_it(
    text: str, way: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    flags = {}
    if way == "flag":
        flags["database_url"] = text
    elif way == "environment":
        monkeypatch.setenv("SUPERVISOR_DATABASE_URL", text)
    else:
        (tmp_path / "url").write_text(text)
        monkeypatch.setenv("SUPERVISOR_DATABASE_URL_FILE", str(tmp_path / "url"))
    [line] = problems(**flags)
    assert line.startswith("SUPERVISOR_DATABASE_URL: ")
    assert "s3cretPart" not in line


def test_a_secret_may_come_from_a_file(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    path = tmp_path / "url"
    path.write_text("postgresql://bob:fromTheFile@db/shop\n")
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL_FILE", str(path))
    url = Settings.load().database_url
    assert url is not None
    assert url.get_secret_value() == "postgresql://bob:fromTheFile@db/shop"
    flag = Settings.load(database_url="postgresql://other/x").database_url
    assert flag is not None
    assert flag.get_secret_value() == "postgresql://other/x"

    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", "postgresql://h/d")
    assert problems() == ["SUPERVISOR_DATABASE_URL and SUPERVISOR_DATABASE_URL_FILE are both set: keep one"]
    monkeypatch.delenv("SUPERVISOR_DATABASE_URL")
    path.write_text("\n")
    assert problems() == [f"SUPERVISOR_DATABASE_URL_FILE={path}: the file is empty"]
    path.unlink()
    assert problems() == [f"SUPERVISOR_DATABASE_URL_FILE={path}: cannot be read: No such file or directory"]


def test_no_view_of_the_settings_shows_a_secret() -> None:
    settings = Settings.load(
        database_url="postgresql://bob:v3ry/S3cret@db/shop", listen_database_url="host=db password='oth3r S3cret'"
    )
    for view in (repr(settings), str(settings), str(settings.redacted()), settings.model_dump_json()):
        assert "S3cret" not in view
    assert settings.redacted()["database_url"] == "postgresql://bob:***@db/shop"
    assert settings.redacted()["schema"] == "supervisor"


def test_a_start_names_the_settings_that_are_not_as_usual(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUPERVISOR_LEASE_S", "30")
    monkeypatch.setenv("SUPERVISOR_QUEUES", "mail*2,sms")
    found = Settings.load(database_url="postgresql://bob:s3cretive@db/shop", processes=3).chosen()
    assert found.pop("name")
    assert found == {"database_url": "postgresql://bob:***@db/shop", "queues": "mail*2,sms", "processes": 3}


def test_settings_reach_workers_with_their_secrets_still_hidden() -> None:
    settings = Settings.load(database_url="postgresql://bob:tr4vellingS3cret@db/shop", queues="a*2,b", lease_s=9)
    data = pickle.dumps(settings)
    secrets._known.clear()
    assert secrets.mask("tr4vellingS3cret") == "tr4vellingS3cret"
    again = pickle.loads(data)
    assert again == settings
    assert secrets.mask("FATAL: tr4vellingS3cret") == "FATAL: ***"


def test_the_page_of_settings_is_current() -> None:
    page = Path(__file__).parents[2] / "docs" / "reference/settings.md"
    assert page.read_text(encoding="utf-8") == document(), "run python -m supervisor.settings"


@pytest.mark.parametrize("schema", ["pg_queue", "information_schema"])
def test_schema_names_of_the_server_are_refused_at_the_start(schema: str) -> None:
    with pytest.raises(SettingsInvalid, match="PostgreSQL reserves"):
        Settings.load(schema=schema, database_url="postgresql://u@h/d")


def test_the_signature_lists_the_settings_before_any_are_created():
    program = "import inspect; from supervisor.settings import Settings; print(*inspect.signature(Settings).parameters)"
    said = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert {"processes", "concurrency"} <= set(said.stdout.split())


def test_a_consumer_needs_a_name() -> None:
    """With one default name, two applications each got only a part of the events."""
    with pytest.raises(SettingsInvalid, match=r"SUPERVISOR_CONSUMER is not set.*SUPERVISOR_CONSUMER=pg-supervisor"):
        Settings.load(consume_url="nats://b", consume="orders=order")


@pytest.mark.parametrize(
    ("field", "text", "shown"),
    [
        ("database_url", "host=db password=k&Z user=bob", "host=db password=*** user=bob"),
        ("database_url", "password='a host=b' dbname='my shop'", "password=*** dbname='my shop'"),
        ("database_url", "postgresql://bob:k&Z@db/shop", "postgresql://bob:***@db/shop"),
        ("database_url", "postgresql://db/s?password=k%26Z&port=1", "postgresql://db/s?password=***&port=1"),
        ("outbox_url", "nats://t0k@broker:4222", "nats://***@broker:4222"),
        ("outbox_url", "amqp://bob:k/ Z@broker/?exchange=e", "amqp://bob:***@broker/?exchange=***"),
    ],
)
def test_the_shown_address_has_no_part_of_a_secret(field: str, text: str, shown: str) -> None:
    assert Settings.load(**{field: text}).redacted()[field] == shown


@pytest.mark.parametrize(
    ("variables", "is_refused"),
    [
        ({"SUPERVISOR_FIRE_SCHEDULE": "off"}, True),
        ({"SUPERVISOR_LEASES_S": "40"}, True),
        ({"SUPERVISER_QUEUES": "mail"}, True),
        ({"SUPERVISOR_PAYLOAD_KEY_FILE": "/run/keys"}, True),
        ({"SUPERVISOR_QUEUE": "mail", "SUPERVISOR_QUEUES": "mail"}, False),
        ({"SUPERVISOR_PROCESSE": "2"}, False),  # a flag sets it
        ({"SUPERVISOR_QUEUE": ""}, False),
        ({"SUPERVISOR_DATABASE": "shop", "SUPERVISOR_DATABASE_URL": "postgresql://db/shop"}, False),
        ({"SUPERVISOR_CONSUMER": "shop"}, False),  # a setting, although it resembles SUPERVISOR_CONSUME
        ({"SUPERVISOR_FIRE": "off"}, False),
        ({"_SUPERVISOR_QUEUES": "mail"}, False),
        ({"SUPERVISORD_LOG_LEVEL": "info"}, False),
        ({"SUPERVISOR_DASHBOARDS_PORT": "tcp://10.0.0.1:80"}, False),
    ],
)
def test_a_variable_one_character_from_a_setting_that_is_not_set_is_refused(
    monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], is_refused: bool
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    if is_refused:
        with pytest.raises(SettingsInvalid, match=f"{next(iter(variables))} is not a setting, and SUPERVISOR_"):
            Settings.load_with({}, processes=2)
    else:
        Settings.load_with({}, processes=2)
