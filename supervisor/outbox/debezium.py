"""The configuration of a Debezium connector that sends events to Kafka in the same form as a relay.

    row of outbox_log --unpack--> its message --envelope--> a change record again --route--> topic, key, body, headers

Debezium's event router makes headers of fields. A column is a field even where it is null, and a header without a value
breaks readers of CloudEvents. So the event is one JSON text with only the headers that it has, and the router runs
twice: first to unpack the text, then to route the event. Heartbeats pass unchanged.

Elsewhere: the message (outbox/sql/debezium.sql); role and publication (outbox/queries/debezium.py).
"""

import json
import re
from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Final

from supervisor.outbox.queries import debezium as debezium_sql

NAME_PATTERN: Final = re.compile(r"(?!pg_)[a-z_][a-z0-9_]{0,62}")
"""What a role, a publication and a replication slot can all be called."""
PACKED_HEADER: Final = "supervisor-headers"
"""The header that holds all other headers than HEADERS, as a JSON object."""
HEADERS: Final = (
    "content-type", "ce_specversion", "ce_id", "ce_type", "ce_source", "ce_time", "ce_partitionkey", "ce_subject",
    "ce_dataschema", "traceparent", "tracestate", "baggage",
)  # fmt: skip
ROUTER_HEADER: Final = "id"
"""The router adds this header by itself."""
_ROUTER: Final = "io.debezium.transforms.outbox.EventRouter"
_CONNECT: Final = "org.apache.kafka.connect"


def default_name(database: str, schema: str) -> str:
    """A name that no other outbox of the server gets: slots and roles belong to the whole server."""
    name = f"debezium_{database}_{schema}"
    if NAME_PATTERN.fullmatch(name) and "_" not in schema:
        return name
    digest = sha256(f"{database}.{schema}".encode()).hexdigest()[:8]
    return f"{re.sub('[^a-z0-9]', '_', name.lower())[:54]}_{digest}"


def configuration(server: debezium_sql.Server, schema: str, name: str, headers: Iterable[str]) -> dict[str, str]:
    """The properties of the connector. *headers* are sent by themselves too; they are named as in `publish`."""
    return {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": server.host,
        "database.port": str(server.port),
        "database.dbname": server.database,
        "database.sslmode": server.sslmode,
        "database.user": name,
        "database.password": "${env:DEBEZIUM_PASSWORD}",
        "topic.prefix": name,
        "plugin.name": "pgoutput",
        "slot.name": name,
        **({"slot.failover": "true"} if server.version >= 170000 else {}),
        "publication.name": name,
        "publication.autocreate.mode": "disabled",
        "snapshot.mode": "no_data",
        "table.include.list": f"{schema}[.]outbox_log",
        "message.prefix.exclude.list": ".*",
        "heartbeat.interval.ms": "5000",
        "heartbeat.action.query": debezium_sql.heartbeat_statement(schema, name),
        "extended.headers.enabled": "false",
        # Above the largest --max-bytes: the database decides which events are too large.
        "producer.override.max.request.size": str(16 << 20),
        **{f"{part}.converter": f"{_CONNECT}.storage.StringConverter" for part in ("key", "value", "header")},
        "predicates": "event",
        "predicates.event.type": f"{_CONNECT}.transforms.predicates.HasHeaderKey",
        "predicates.event.name": ROUTER_HEADER,
        **_transforms([*HEADERS, PACKED_HEADER, *map(_kafka_header_name, headers)]),
    }


def unpack_headers(headers: Mapping[str, bytes | None]) -> Mapping[str, object]:
    """The headers of a record, with PACKED_HEADER replaced by its content if that is a JSON object."""
    try:
        packed = json.loads(headers.get(PACKED_HEADER) or "null")
    except ValueError, RecursionError:
        return headers
    if not isinstance(packed, dict):
        return headers
    texts = {
        name.encode(errors="replace").decode(): str(value).encode(errors="replace") for name, value in packed.items()
    }
    return texts | {name: value for name, value in headers.items() if name != PACKED_HEADER}


def _transforms(headers: Iterable[str]) -> dict[str, str]:
    router = {
        "type": _ROUTER,
        "route.by.field": "topic",
        "route.topic.replacement": "${routedByValue}",
        "tracing.with.context.field.only": "true",  # or the router would start a trace of its own
    }
    transforms = {
        "unpack": {
            **router,
            "table.field.event.key": "id",
            "table.field.event.payload": "message",
            "table.expand.json.payload": "true",
            "table.json.payload.null.behavior": "optional_bytes",  # keeps the field of a null key
        },
        "envelope": {
            "type": f"{_CONNECT}.transforms.SetSchemaMetadata$Value",
            "schema.name": "supervisor.Envelope",  # the router knows change records by the end of this name
            "predicate": "event",
        },
        "route": {
            **router,
            "table.field.event.id": "h_ce_id",
            "table.field.event.key": "key",
            "table.fields.additional.placement": ",".join(f"h_{name}:header:{name}" for name in dict.fromkeys(headers)),
            "table.field.additional.missing": "ignore",
        },
        "tidy": {"type": f"{_CONNECT}.transforms.DropHeaders", "headers": ROUTER_HEADER},
    }
    return {"transforms": ",".join(transforms)} | {
        f"transforms.{transform}.{key}": value
        for transform, options in transforms.items()
        for key, value in options.items()
    }


def _kafka_header_name(header: str) -> str:
    return f"ce_{header[3:].lower()}" if header.lower().startswith("ce-") else header
