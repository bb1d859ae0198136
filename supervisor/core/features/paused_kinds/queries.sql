-- paused_kinds: list the paused kinds. See core/features/paused_kinds/sql/commands.sql. The time is returned as text.
select k.kind, to_json(k.paused_at) #>> '{}', k.paused_by, k.waiting,
       greatest(0, extract(epoch from clock_timestamp() - k.paused_at))::float8
  from {schema}.paused_kinds() k
