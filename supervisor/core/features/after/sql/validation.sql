-- Validating the prerequisites (after) of a new job: they must exist, and must not form a cycle.

-- order_links: serialize transactions that give existing jobs new prerequisites. Internal; call it before taking a key.
--
-- Concurrent transactions cannot see each other's links, so together they could create a cycle.
create or replace function {schema}.order_links() returns void
language sql as $fn$
    select pg_advisory_xact_lock(hashtextextended('pg-supervisor links ' || {schema_literal}, 0))
$fn$;

-- parents_problem: validate the ids of a new job's prerequisites (`after`). Internal.
--
-- A finished job is valid, but an id that was never issued is not. A named database (naming.py) issues ids from its own
-- range, so the ids between its earlier ones and that range belong to other databases and are rejected too.
create or replace function {schema}.parents_problem(p_after bigint[]) returns text
language sql {pinned_scans} as $fn$
    select 'after: no job has the id ' || a.id
      from (select distinct unnest(p_after) as id) a
     cross join (select case when s.is_called then s.last_value else 0 end as last, s.tableoid as id from {schema}.job_id_seq s) s
     where a.id < 1 or (a.id > s.last or case when a.id / {id_range} = s.last / {id_range} then false
                else a.id < (select q.seqmin from pg_catalog.pg_sequence q where q.seqrelid = s.id)
                 and a.id > (select substring(pg_catalog.obj_description(s.id, 'pg_class') from 'earlier ids up to ([0-9]+)$')::bigint) end)
           and not exists (select from {schema}.job j where j.id = a.id offset 0)
     order by a.id limit 1
$fn$;

-- circle_problem: check whether new prerequisites would make an existing job wait for itself. Internal.
--
-- It follows the links from p_after transitively. After 10,000 further jobs it gives up and reports an error.
create or replace function {schema}.circle_problem(p_id bigint, p_after bigint[]) returns text
language sql as $fn$
    with recursive ancestors (id) as (
        select unnest(p_after)
         union
        select l.parent from ancestors cross join lateral (select x.parent from {schema}.job_after x where x.child = ancestors.id offset 0) l),
    walked as materialized (
        select ancestors.id from ancestors limit 10001 + cardinality(p_after))
    select case when bool_or(w.id = p_id) then 'after: job ' || p_id || ' would wait for itself'
                when count(*) > 10000 + cardinality(p_after) then 'after: too many indirect prerequisites to check for a cycle (over 10000)' end
      from walked w
$fn$;

-- after_problem: validate prerequisites before enqueueing, for clients whose transaction an error must not abort.
--
-- Params   jobs: a JSON array of objects with after, unique_key and on_conflict, as enqueue_many takes them.
-- Returns  a row for each job with a problem: ord (from 1), problem.
create or replace function {schema}.after_problem(jobs jsonb) returns table (ord integer, problem text)
language sql security definer set search_path = pg_catalog, pg_temp {pinned_scans} as $fn$
    select w.ord, w.problem
      from (select e.ordinality::integer as ord,
                   coalesce({schema}.parents_problem(x.after),
                            (select {schema}.circle_problem(j.id, x.after)
                               from (select j.id from {schema}.job j where j.unique_key = x.unique_key
                                      union
                                     select h.job_id from {schema}.unique_hold h where h.unique_key = x.unique_key) j
                              where x.on_conflict = 'replace'
                                and exists (select from {schema}.job q where q.id = j.id and q.lease is null)
                              limit 1)) as problem
              from jsonb_array_elements(after_problem.jobs) with ordinality as e (value, ordinality)
             cross join lateral jsonb_to_record(e.value) as x (after bigint[], unique_key text, on_conflict text)
             where cardinality(x.after) > 0) w
     where w.problem is not null
     order by w.ord
$fn$;
