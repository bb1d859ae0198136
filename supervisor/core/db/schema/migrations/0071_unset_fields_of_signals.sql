-- Which fields of the pydantic models in a signal or a message were not set (core/model/unset_fields.py).
alter table {schema}.signal add column unset json;
alter table {schema}.message add column unset json;
-- The note of a signal that was copied to its wait.
alter table {schema}.step add column unset json;
