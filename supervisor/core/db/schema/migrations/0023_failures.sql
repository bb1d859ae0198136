-- 0023_failures: dead and retried jobs by what went wrong.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- One row per job that is dead, or that has failed and was tried again. Errors that are alike have the same `failure`.
create table {schema}.failed_job (
    job_id   bigint primary key,
    -- When it failed first and last with this failure.
    first_at timestamptz not null default clock_timestamp(),
    at       timestamptz not null default clock_timestamp(),
    dead     boolean     not null,
    kind     text collate "C" not null,
    failure  text collate "C" not null,
    type     text        not null,
    message  text        not null,
    place    text        not null
) with (autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_threshold = 5000);
create index failed_job_first on {schema}.failed_job (failure, first_at);
create index failed_job_last on {schema}.failed_job (failure, at);
create index failed_job_dead on {schema}.failed_job (failure, dead, job_id);
create index failed_job_old on {schema}.failed_job (at) where not dead;

-- Fill the table from the latest dead jobs. Their number is limited to about a second of work, because other tables are
-- locked meanwhile. The current version of this function is in ../functions.
create function {schema}.failure_of(p_error text, out failure text, out type text, out message text, out place text)
language plpgsql immutable as $fn$
declare
    v_line text := left(split_part(p_error, E'\n', 1), 400);
begin
    type := coalesce(substring(v_line from '^([A-Za-z_][A-Za-z0-9_.]{0,99})(?::|$)'), '');
    message := left(regexp_replace(ltrim(substr(v_line, length(type) + 1), ': '), '[[:alnum:]_]*[0-9][[:alnum:]_.:+-]*', '#', 'g'), 200);
    select left(substring(f.frame[1] from '[^/]*/?[^/]*$') || ' ' || f.frame[2], 200) into place
      from regexp_matches(p_error, '\n  File "([^"\n]+)", line [0-9]+, in ([^\n]+)', 'g') with ordinality as f (frame, n)
     order by f.frame[1] ~ '/(site|dist)-packages/|/lib/python3', f.n desc limit 1;
    place := coalesce(place, '');
    failure := left(md5(concat_ws(E'\n', type, message, place)), 12);
end
$fn$;
insert into {schema}.failed_job (job_id, first_at, at, dead, kind, failure, type, message, place)
select d.id, d.finished_at, d.finished_at, true, d.kind, e.failure, e.type, e.message, e.place
  from (select * from {schema}.dead_letter x where x.status = 'dead' order by x.finished_at desc limit 20000) d
 cross join lateral {schema}.failure_of(coalesce(d.last_error, d.reason)) e;
