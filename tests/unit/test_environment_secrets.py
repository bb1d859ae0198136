"""The secrets in the environment are masked in logs and stored errors, and other values are not."""

import sys

import httpx
import pytest
import requests

from supervisor.core.model.outcome import Outcome
from supervisor.core.runtime import secrets
from supervisor.workflows.values import stored_errors

SECRET = "b7f3:9c1d+e5a7/09b2c4d6"


@pytest.fixture
def set_variable(monkeypatch):
    monkeypatch.setattr(secrets, "_of_environment", set())

    def set_variable(name, value):
        monkeypatch.setenv(name, value)
        secrets.remember_environment()

    return set_variable


@pytest.mark.parametrize("name", ["BOT_TOKEN", "AWS_SECRET_ACCESS_KEY", "apiKey", "smtp.password", "OAUTH_TOKEN2"])
def test_a_long_value_is_masked_also_in_the_forms_of_a_url(set_variable, name):
    set_variable(name, f"{SECRET}\n")
    text = f"{SECRET} /bot{SECRET.replace(':', '%3A').replace('+', '%2B')}/send"

    assert Outcome.failed(ValueError(text)).error == "ValueError: *** /bot***/send"
    assert secrets.may_hold_password(text)


def test_an_odd_password_is_masked_as_http_clients_write_it(set_variable):
    password = "a\\b 'c' \"ä\" [d]:0123456789"
    set_variable("SHOP_PASSWORD", password)
    url = f"https://shop.example.com/{password}/orders"

    for written in (str(httpx.URL(url)), requests.Request("GET", url).prepare().url):
        assert secrets.mask(written) == "https://shop.example.com/***/orders"


def test_of_a_url_the_host_stays(set_variable):
    set_variable("CHAT_WEBHOOK_URL", f"https://chat.example.com/services/{SECRET}")

    assert secrets.mask(f"429 for https://chat.example.com/services/{SECRET}") == "429 for https://chat.example.com/***"
    assert secrets.mask(f"retries exceeded with url: /services/{SECRET}") == "retries exceeded with url: /***"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("TOKENIZER", "bert-base-multilingual-cased"),
        ("MONKEY_PATCH", "gevent.monkey.patch_all"),
        ("CACHE_KEY", "production"),
        ("TOKEN_URL", "https://login.example.com/oauth/token"),
        ("TOKEN_FILE", "/run/secrets/a-file-that-is-missing"),
        ("APPLICATION_CREDENTIALS", __file__),
        ("APPLICATION_CREDENTIALS", "/etc/shop/a-missing-account.json"),
    ],
)
def test_other_values_stay(set_variable, name, value):
    set_variable(name, value)

    assert secrets.mask(f"cannot read {value}") == f"cannot read {value}"


def test_a_replay_reads_the_attributes_of_a_recorded_error_as_its_first_run_did(set_variable):
    set_variable("BOT_TOKEN", SECRET)
    url = f"https://bots.example.com/bot{SECRET}/send"
    error = httpx.ConnectError("refused", request=httpx.Request("POST", url))
    error.detail = SECRET

    replayed = stored_errors.decode(stored_errors.encode(error), sys.exit)

    assert (str(replayed.request.url), replayed.detail) == (url, SECRET)
