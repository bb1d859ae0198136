-- Which fields of the pydantic models in a child job's result were not set (core/model/unset_fields.py).
alter table {schema}.result add column unset json;
