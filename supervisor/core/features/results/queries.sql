-- await_noted_results: the rows of await_results, each with the note of its result's unset fields.
select id, status, busy, value, kept_until, reason, last_error, attempts, case when value is not null then {schema}.result_note(id) end
  from {schema}.await_results(%(waiter)s::text, %(ids)s::bigint[], %(for_s)s::float8)
