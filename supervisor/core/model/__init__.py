"""The data model: handlers, options, payloads, outcomes, events and schedules. Nothing here uses a database."""
