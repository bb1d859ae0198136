"""Validates database connection strings (*addresses*), and masks their passwords.

A hand-written URL or key=value string may be malformed, and libpq's error then quotes the malformed part, which can be
part of the password. So every connection string first goes through `parse`, whose errors never quote a password. All
text that leaves the process goes through `mask`.

    setting --parse--> CheckedAddress.text --> the driver
    file --add_source--> Source.read --> the driver, for each new connection
    setting --parse--> CheckedAddress.shown --> logs, command line
    any text --mask--> logs, health page, command line
    an error --mask_error--> the same, and the database

Always true: no error raised here contains a part of the address that may belong to a password. In doubt, `mask` hides
too much rather than too little.

Elsewhere: where the address comes from (core/settings/); connecting (db).
"""

import errno
import os
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import quote, quote_plus, unquote

lazy from supervisor.core.runtime.environment_secrets import secrets_in

SECRET_KEYWORDS: Final = frozenset(
    {"password", "sslpassword", "oauth_client_secret", "scram_client_key", "scram_server_key"}
)
# libpq's keywords as of PostgreSQL 18. It refuses any other keyword with an error that quotes it.
_PLAIN_KEYWORDS: Final = (
    "service servicefile passfile user hostaddr host port dbname client_encoding options application_name "
    "fallback_application_name sslmode sslnegotiation sslcert sslkey sslrootcert sslcrl sslcrldir sslsni "
    "sslcertmode sslcompression sslkeylogfile requirepeer require_auth requiressl ssl_min_protocol_version "
    "ssl_max_protocol_version gssencmode gssdelegation gsslib krbsrvname channel_binding connect_timeout "
    "tcp_user_timeout keepalives keepalives_idle keepalives_interval keepalives_count load_balance_hosts "
    "target_session_attrs replication min_protocol_version max_protocol_version oauth_issuer oauth_client_id "
    "oauth_scope"
)
KEYWORDS: Final = SECRET_KEYWORDS | frozenset(_PLAIN_KEYWORDS.split())
HIDDEN: Final = "***"

# The schemes of libpq, SQLAlchemy (with a driver's name) and Django's packages.
_SCHEME = re.compile(r"(?:postgres(?:ql)?|pgsql|psql|postgis|timescale(?:gis)?)(?:\+\w+)?://", re.IGNORECASE)
_SSL_MODES: Final = frozenset({"disable", "allow", "prefer", "require", "verify-ca", "verify-full"})
_SSL_MODE_ALIASES: Final = {"true": "require", "1": "require", "on": "require", "false": "disable", "0": "disable"}
_TAIL = re.compile(r"([^/?]*)(?:/([^?]*))?(?:\?(.*))?", re.DOTALL)
_HOST = re.compile(r"(?:\[[0-9A-Fa-f:.%a-z]+\]|[^\s@:/?#\[\]]*)(?::(\d*))?")
_SPACE = re.compile(r"\s")
_BAD_PERCENT = re.compile(r"%(?![0-9A-Fa-f]{2})|%00")


class UnknownOption(ValueError):
    """An option that libpq does not have; `option` is empty if it may be a part of a password."""

    def __init__(self, option: str) -> None:
        option_text = f"the option {option!r}" if option else "a malformed or unknown option"
        super().__init__(f"has {option_text} after the '?', which PostgreSQL's client does not accept: remove it")
        self.option = option


@dataclass(frozen=True, slots=True)
class CheckedAddress:
    """A checked address. The driver gets `text`: the same address, with an unescaped password percent-encoded.

    `shown` is for people. It is built from the parts that are not secret.
    """

    text: str = field(repr=False)
    user: str | None = None
    dbname: str | None = None
    secrets: tuple[str, ...] = field(default=(), repr=False)
    shown: str = ""


def parse(text: str) -> CheckedAddress:
    """The address in *text*, a `postgresql://` URL or libpq's key=value form.

    A URL whose password contains unescaped reserved characters (`@ # % / ? :`
    or a space) is repaired: the password ends at the last `@` before a valid
    list of hosts.

    Raises:
        ValueError: The address is malformed. The message quotes no part of a password.
    """
    text = text.strip()
    if not text:
        raise ValueError("is empty")
    if any(ord(char) < 32 or ord(char) == 127 for char in text):
        raise ValueError("contains a control character (a newline inside?)")
    if scheme := _SCHEME.match(text):
        return _parse_url(text[scheme.end() :])
    if re.match(r"jdbc:postgresql:", text, re.IGNORECASE):
        raise ValueError("is a JDBC URL: write postgresql://user:password@host/database")
    if re.match(r"[A-Za-z][A-Za-z0-9+.-]*://", text):
        raise ValueError("has a scheme other than postgresql://")
    if "=" not in text:
        raise ValueError("is neither a postgresql:// URL nor in key=value form (is the scheme missing?)")
    return _parse_pairs(text)


def _parse_url(after_scheme: str) -> CheckedAddress:
    problem = ""
    userinfo, at_sign, tail = after_scheme.partition("@")
    if not at_sign or "/" in userinfo:  # libpq looks for user and password before the first slash only
        userinfo, tail = "", after_scheme
    if not (_BAD_PERCENT.search(userinfo) or _SPACE.search(userinfo)):
        try:
            return _address(userinfo, at_sign if userinfo else "", tail, literal=False)
        except UnknownOption as error:
            if error.option and error.option not in unquote(userinfo):  # so it is not a part of the password
                raise
            problem = "has an unknown option after the '?'"
        except ValueError as error:
            problem = str(error)
    # Not a valid URL. If the password is unescaped, it ends at the last @ that is followed by a valid rest.
    for position in reversed([i for i, char in enumerate(after_scheme) if char == "@"]):
        userinfo, tail = after_scheme[:position], after_scheme[position + 1 :]
        if not tail.partition("/")[0]:
            continue
        try:
            return _address(userinfo, "@", tail, literal=bool(_BAD_PERCENT.search(userinfo)))
        except ValueError:
            continue
    raise ValueError(
        (problem or "is a malformed URL")
        + "; characters such as @ : / ? # % and space in user or password are written %40 %3A %2F %3F %23 %25 %20"
    )


def _address(userinfo: str, at_sign: str, tail: str, *, literal: bool) -> CheckedAddress:
    tail, dbname, secrets = _check_tail(tail)
    user, colon, password = userinfo.partition(":")
    if not literal:
        user, password = unquote(user), unquote(password)
    if password:
        secrets = (*secrets, password)
    prefix = quote(user, safe="") + (":" + quote(password, safe="") if colon else "") + at_sign
    login = quote(user, safe="") + (":" + HIDDEN if colon else "") + at_sign
    place, question_mark, query = tail.partition("?")  # `_check_tail` has escaped the values
    options = (option.partition("=") for option in query.split("&") if option)
    shown_query = "&".join(f"{key}={HIDDEN if key in SECRET_KEYWORDS else value}" for key, _, value in options)
    shown = "postgresql://" + login + place + question_mark + shown_query
    return CheckedAddress("postgresql://" + prefix + tail, user or None, dbname, secrets, shown)


def _check_tail(tail: str) -> tuple[str, str | None, tuple[str, ...]]:
    """Check what follows user and password.

    Returns:
        The text as libpq accepts it, the database's name, and the secrets among the options.
    """
    match = _TAIL.fullmatch(tail)
    assert match is not None  # every part is optional
    hosts, dbname, query = match[1], match[2] or "", match[3] or ""
    if _SPACE.search(tail) or _BAD_PERCENT.search(tail):
        raise ValueError("has a raw space or percent sign")
    for host in hosts.split(","):
        host_match = _HOST.fullmatch(host)
        if not host_match:
            raise ValueError("has a malformed host or port (a port is a number from 1 to 65535)")
        _check_port(host_match[1])
    if not set("@/#").isdisjoint(dbname):
        raise ValueError("has a database name with a raw @, / or #")
    options = _options(query)
    for port in options.get("port", []):
        _check_port(port)
    secrets = tuple(value for key in SECRET_KEYWORDS for value in options.get(key, []))
    options_text = "&".join(
        f"{key}={quote(','.join(values), safe=_UNESCAPED_CHARS)}" for key, values in options.items()
    )
    before_query = tail.partition("?")[0]
    return before_query + ("?" + options_text if options_text else ""), unquote(dbname) or None, secrets


_UNESCAPED_CHARS: Final = "/:,[]-._~*"


def _options(query: str) -> dict[str, list[str]]:
    """The options after the '?', with libpq's names. SQLAlchemy repeats `host`; asyncpg writes `ssl` for `sslmode`."""
    options: dict[str, list[str]] = {}
    for pair in filter(None, query.split("&")):
        key, equals, value = pair.partition("=")
        value = unquote(value)
        if key == "ssl" and _SSL_MODE_ALIASES.get(value.lower(), value) in _SSL_MODES:
            key, value = "sslmode", _SSL_MODE_ALIASES.get(value.lower(), value)
        if not equals or key not in KEYWORDS or ("=" in value and "@" in query):
            # If an @ follows, it may end an unescaped password, and this text may be a part of that password.
            option_text = key if equals and re.fullmatch(r"[A-Za-z_]{1,40}", key) and "@" not in query else ""
            raise UnknownOption(option_text)
        options[key] = [*options.get(key, []), value] if key == "host" else [value]
    hosts = options.get("host", [])
    if len(hosts) > 1 and "port" not in options:
        matches = [re.fullmatch(r"(.*?)(?::(\d+))?", host) for host in hosts]
        options["host"] = [pair[1] for pair in matches if pair]
        options["port"] = [",".join(pair[2] or "" for pair in matches if pair)]
    return options


def _check_port(ports: str | None) -> None:
    for port in (ports or "").split(","):
        if port and not (port.isascii() and port.isdigit() and 1 <= int(port) <= 65535):
            raise ValueError("has a port that is not a number from 1 to 65535")


_PAIR = re.compile(
    r"""\s*([^\s=]+)\s*=\s*(?:
        '((?:[^'\\]|\\.)*)'(?=\s|$)                     # quoted
      | ((?:[^\s'\\]|\\.)(?:[^\s\\]|\\.)*|(?=\s|$)))  # bare, or nothing""",
    re.VERBOSE | re.DOTALL,
)


def _parse_pairs(text: str) -> CheckedAddress:
    values: dict[str, str] = {}
    shown: list[str] = []
    position, count = 0, 0
    while position < len(text):
        count += 1
        match = _PAIR.match(text, position)
        if match is None:
            raise ValueError(
                f"is malformed at its option {count}: a value with a space or quote is written in single quotes, "
                r"with \' and \\ inside"
            )
        if match[1] not in KEYWORDS:
            raise ValueError(f"has an unknown option (number {count}): a value with a space is written in quotes")
        values[match[1]] = re.sub(r"\\(.)", r"\1", match[2] if match[2] is not None else match[3] or "", flags=re.S)
        shown.append(f"{match[1]}={HIDDEN}" if match[1] in SECRET_KEYWORDS else match[0].strip())
        position = match.end()
    _check_port(values.get("port"))
    secrets = tuple(values[key] for key in sorted(SECRET_KEYWORDS) if values.get(key))
    return CheckedAddress(text, values.get("user"), values.get("dbname"), secrets, " ".join(shown))


_MAX_FILE_CHARS: Final = 4 * 2**20
_COMMON_WORDS: Final = ("postgres", "postgresql", "password", "passwd", "secret", "supervisor")
_known: set[str] = set()  # the secrets that `mask` hides wherever they appear
_of_environment: set[str] = set()
_UNESCAPED_BY_CLIENTS: Final = ("/", "!$&'()*+,/:;=@", "!$%&'()*+,/:;=@[]", "!$%&'()*+,/:;=@[\\]^|")  # in a URL's path


def file_text(path: str | os.PathLike[str]) -> str:
    """The text of a small file, such as one with a secret. Raises OSError, whose `strerror` names the cause."""
    try:
        with open(path, encoding="utf-8-sig") as file:
            text = file.read(_MAX_FILE_CHARS + 1)
    except UnicodeDecodeError:
        text = "\0"
    if len(text) > _MAX_FILE_CHARS:
        raise OSError(errno.EFBIG, "the file is larger than 4 MiB")
    if "\0" in text:  # UTF-16 without a byte-order mark is valid UTF-8
        raise OSError(errno.EILSEQ, "save it as UTF-8")
    return text


def remember(address: CheckedAddress) -> None:
    """Make `mask` hide the secrets of this address from now on, wherever they appear."""
    _known.update(_maskable_forms(address))


def remember_environment() -> None:
    """Make `mask` hide the secrets in the environment. Call this again after code that may have added variables."""
    for secret in secrets_in(os.environ):
        in_urls = [quote(secret, safe, errors="replace") for safe in _UNESCAPED_BY_CLIENTS]
        _of_environment.update(_forms_of(secret), in_urls, [quote_plus(secret, errors="replace")])


def forget(address: CheckedAddress, *, keep: CheckedAddress) -> None:
    """Undo `remember` for an old token, except for the secrets that *keep* has too."""
    _known.difference_update(_maskable_forms(address) - _maskable_forms(keep))


def _maskable_forms(address: CheckedAddress) -> set[str]:
    forms: set[str] = set()
    for secret in address.secrets:
        # A password that is also a common word protects nothing, and hiding it would blank half of every line.
        if len(secret) >= 6 and secret not in {address.user, address.dbname, *_COMMON_WORDS}:
            forms |= _forms_of(secret)
    return forms


def _forms_of(secret: str) -> set[str]:
    quoted = secret.replace("\\", "\\\\").replace("'", "\\'")
    return {secret, quote(secret, safe="", errors="replace"), quoted, repr(secret)[1:-1], repr(quoted)[1:-1]}


class Source:
    """A file that contains an address. It may change while the process runs: passwords are rotated, tokens expire.

    Attributes:
        path: The file.
        initial_url: The address in the file when this process started, as `CheckedAddress.text`.
    """

    def __init__(self, path: str, first: str, read_text: Callable[[str], str]) -> None:
        self.path = path
        self.initial_url = first
        self._read_text = read_text
        self._last_valid = parse(first)

    def read(self) -> CheckedAddress:
        """The address in the file now; the last valid one while the file is unreadable or contains no address."""
        try:
            self._last_valid = parse(self._read_text(self.path))
        except OSError, ValueError:
            return self._last_valid
        remember(self._last_valid)
        return self._last_valid

    def renew(self) -> None:
        """Do what is too slow for `read`, before a connection. A file needs nothing."""

    async def renew_async(self) -> None:
        """Do what `renew` does, on an event loop."""

    def note_failed_connection(self) -> None:
        """Note that a connection has failed after `renew`."""


SIGNERS_VARIABLE: Final = "_SUPERVISOR_DJANGO_SIGNERS"
"""Is set if a Django backend is the source of an address (address_setting.py)."""

_sources: dict[tuple[str, str], Source] = {}


def add_source(source: Source) -> Source:
    """Add *source* to `sources`, unless one like it is there. Return the one that is there now."""
    return _sources.setdefault((source.path, source.initial_url), source)


def sources() -> tuple[Source, ...]:
    """The files from which this process has read addresses."""
    return tuple(_sources.values())


_ANY_URL = re.compile(r"[A-Za-z][A-Za-z0-9+.-]{0,30}://")
_PORT_ONLY = re.compile(r"\d{0,5}(?=[/?,\s'\")\].;]|: |$)")
# With these schemes, a user without a password is usually a token.
_URL_TOKEN = re.compile(r"""\b((?:nats|tls|wss?|https?)://)[^\s/:@?#,"'<>\\]+@""", re.IGNORECASE)
# User:password@host without a scheme.
_BARE_CREDENTIALS = re.compile(r"(?<![\w/:@*])([\w.+-]{1,64}):[^\s@/]+@(?=[\w\[.-])")
_SECRET_OPTION = re.compile(
    r"""(?P<name>(?P<in_query>[?&])?\b(?:password|sslpassword|passwd|pwd|oauth_client_secret|scram_client_key|scram_server_key)\b
        \\*["']? \s* [=:] \s*)
        (?: \\*'(?:[^'\\]|\\.|'(?=[^\s"',;)\]}]))*'?               # quoted: to the closing quote, or to the end
          | \\*"(?:[^"\\]|\\.|"(?=[^\s"',;)\]}]))*"?
          # raw: to the next keyword, spaces and all; only in a URL's query does & end it
          | [^\r\n]*?(?=\s+(?:KEYWORD)\s*=|(?(in_query)&|(?!))|\s+https?://|[\r\n]|$) )
    """.replace("KEYWORD", "|".join(sorted(KEYWORDS))),
    re.VERBOSE | re.IGNORECASE,
)
_WORD_WITH_QUERY = re.compile(r'(?<![^\s"<>])([^\s"<>?]++\?)([^\s"<>]+)')


def may_hold_password(text: str) -> bool:
    """False if `mask_error` would change no part of *text*. This is cheaper than masking each part."""
    if "://" in text or "@" in text or "?" in text:
        return True
    return _names_password(text) or any(map(text.__contains__, (*_known, *_of_environment)))


def _names_password(text: str) -> bool:
    lowered = text.lower()
    return "passw" in lowered or "pwd" in lowered or "secret" in lowered or "scram_" in lowered


def mask(text: str, *, with_environment: bool = True) -> str:
    """*text* with every secret hidden: the remembered ones, and the passwords in URLs and key=value options."""
    # The known ones come first: a pattern may hide only a part of one, and the rest would then not be recognised.
    for secret in sorted(_known | _of_environment if with_environment else _known, key=len, reverse=True):
        text = text.replace(secret, HIDDEN)
    if "://" in text and (starts := [match.end() for match in _ANY_URL.finditer(text)]):
        pieces, last = [], 0
        for start, limit in zip(starts, [*starts[1:], len(text)], strict=True):
            pieces.append(text[last:start])
            pieces.append(_mask_authority(text[start:limit], text[max(0, start - 40) : start].lower()))
            last = limit
        text = _URL_TOKEN.sub(rf"\1{HIDDEN}@", "".join(pieces) + text[last:])
    if _names_password(text):
        text = _SECRET_OPTION.sub(lambda match: match["name"] + HIDDEN, text)
    if "@" in text:
        text = _BARE_CREDENTIALS.sub(lambda match: f"{match[1]}:{HIDDEN}@", text)
    return text


def mask_error(text: str) -> str:
    """Like `mask`, but also hide the values in the queries of URLs. HTTP clients quote these, with any tokens."""
    text = mask(text)
    return _WORD_WITH_QUERY.sub(_mask_query, text) if "?" in text else text


def _mask_query(match: re.Match[str]) -> str:
    if "/" not in match[1]:  # some clients quote only the path and the query
        return match[0]
    query = match[2].rstrip("').,;:]}`\\")
    pairs = (pair.partition("=") for pair in query.split("&"))
    # A part without a value may be a token itself, with or without base64's padding.
    hidden = "&".join(f"{name}={HIDDEN}" if value.strip("=") else name and HIDDEN for name, _, value in pairs)
    return match[1] + hidden + match[2][len(query) :]


def _mask_authority(text: str, prefix: str) -> str:
    """Hide the password in *text*: what follows one `scheme://`, up to and including the next, or to the end.

    *prefix* is what precedes *text*, in lower case.
    """
    line = re.split(r"[\r\n]", text, maxsplit=1)[0]
    user, colon, after_colon = line.partition(":")
    if not colon or re.search(r"[/\s]", user) or user.rpartition("@")[2].startswith("["):
        return text
    if prefix.endswith(("postgres://", "postgresql://")) or re.search(r"postgres(?:ql)?\+\w+://$", prefix):
        at_index = line.rfind("@")  # an unescaped password may contain anything: it ends at the last @ of the line
    else:
        word = re.split(r"\s", line, maxsplit=1)[0]
        at_index = word.rfind("@")
    if at_index > len(user):
        return user + ":" + HIDDEN + text[at_index:]
    if _PORT_ONLY.match(after_colon):
        return text
    space = _SPACE.search(after_colon)  # no host follows: the text was cut off, or the scheme is not a database's
    return user + ":" + HIDDEN + (after_colon[space.start() :] if space else "") + text[len(line) :]
