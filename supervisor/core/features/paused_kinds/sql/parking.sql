-- Parking the due jobs of a paused kind, and releasing them after the resume.
--
-- The jobs wait in need_job for a dependency whose name is the kind with a prefix, and which has no row in `need`.
-- need_job.since is the time at which a job was due. No index finds jobs by kind, so there are two searches:
--
--   by id       reads each job once. It finds the backlog and new jobs, also behind other jobs or at a gate
--   by lane     reads the head of each lane. It finds what became due, or committed, after the first search had passed
--
-- What must hold   A kind has a row in kind_parking while it is paused or has parked jobs. That row causes its checks.
--                  Parking and releasing need the lock on that row, and skip the jobs that others have locked.
--
-- kind_parking.behind means that the last check left work for the next one. go_back returns a job to its gates.

-- release_rank: a parked job's need_job.tries, by which jobs are released. An ordinary job has 0. Internal.
--
-- Releasing a backlog takes a while, so the jobs that a claim would prefer go first: by priority, then those that a
-- worker had already claimed, then the first jobs of each fair_key.
create or replace function {schema}.release_rank(p_priority integer, p_was_claimed boolean, p_is_among_first boolean) returns integer
language sql immutable as $fn$
    select 3 * p_priority - case when p_was_claimed then 2 when p_is_among_first then 1 else 0 end
$fn$;

-- park_paused: park those of the given jobs that are due, and free their concurrency permits. Internal.
--
-- Skips    locked jobs, and jobs that wait for prerequisites or their ordering key. A lane shows them later.
-- Returns  how many jobs were parked.
create or replace function {schema}.park_paused(p_kind text, p_ids bigint[]) returns integer
language plpgsql {pinned_joins} as $fn$
declare
    v_now         constant timestamptz := clock_timestamp();
    v_ids         bigint[];
    v_gated       bigint[];
    v_count       integer;
    v_sparse_keys jsonb;  -- the fair keys that have few parked jobs
begin
    v_ids := array(
        select j.id from {schema}.job j
         where j.id = any (p_ids) and j.lease is null and j.kind = p_kind
           and (j.run_at <= v_now or j.gated and exists (
                select from {schema}.gated g where g.job_id = j.id and g.due_at <= v_now
                   and g.gate + 0 in ({concurrency_gate}, {rate_gate}) offset 0))
           for no key update skip locked);
    select jsonb_object_agg(k.fair_key, true) into v_sparse_keys
      from (select distinct x.* from (select j.queue, j.priority, j.fair_key from {schema}.job j where j.id = any (v_ids) offset 0) x
             where x.fair_key is not null offset 0) k
     where not exists (select from {schema}.job j
                        where j.queue = k.queue and j.priority = k.priority and j.fair_key >= k.fair_key and j.fair_key <= k.fair_key
                          and j.run_at = {parked_at}
                        order by j.fair_key offset 100);  -- the order rules out job_lane
    with locked as materialized (
        select j.ctid as tid, j.id, j.run_at, j.gated,
               {schema}.release_rank(
                   {schema}.own_priority(j.priority),
                   j.claims > 0 and j.attempts = 0, coalesce(v_sparse_keys ? j.fair_key, false)) as rank
          from {schema}.job j where j.id = any (v_ids)),
    in_lanes as (
        update {schema}.job j set run_at = {parked_at} from locked l where j.ctid = l.tid and l.run_at <= v_now
        returning l.id, l.run_at, l.gated, l.rank),
    at_gates as (
        update {schema}.gated g set due_at = {parked_at}, turn = null
          from locked l
         cross join lateral (select x.ctid as tid, x.gate, x.due_at from {schema}.gated x where x.job_id = l.id offset 0) old_row
         where l.gated and g.ctid = old_row.tid and old_row.gate in ({concurrency_gate}, {rate_gate}) and old_row.due_at <= v_now
        returning l.id, old_row.due_at, false, l.rank),
    parked as (select * from in_lanes union all select * from at_gates),
    waiting as (
        insert into {schema}.need_job (job_id, need, waits, since, tries)
        select p.id, {paused_prefix} || p_kind, true, p.run_at, p.rank from parked p order by p.id
            on conflict (job_id) do update
           set need = excluded.need, waits = true, since = excluded.since, tries = excluded.tries, began_at = null, not_before = null)
    select count(*), array_agg(p.id) filter (where p.gated) into v_count, v_gated from parked p;
    perform {schema}.go_back(g.id, {parked_at}, true) from unnest(v_gated) as g (id);
    return v_count;
end
$fn$;

-- park_next: find and park up to p_most jobs of a paused kind. Internal; the caller has locked the row p.
--
-- Returns  the new values of that row.
-- Index    job_pkey from last_id on; job_lane from each published mark on.
create or replace function {schema}.park_next(p {schema}.kind_parking, p_most integer) returns {schema}.kind_parking
language plpgsql {pinned_joins} set enable_sort = off as $fn$
declare
    v_now     constant timestamptz := clock_timestamp();
    v_scanned integer;
    v_ids     bigint[];
begin
    select count(*), coalesce(max(x.id), p.last_id), array_agg(x.id) filter (where x.kind = p.kind) into v_scanned, p.last_id, v_ids
      from (select j.id, j.kind from {schema}.job j where j.id > p.last_id order by j.id limit p_most) x;
    p.behind := v_scanned = p_most;
    perform {schema}.park_paused(p.kind, v_ids) where v_ids is not null;
    if p.behind and v_ids is not null then
        return p;
    end if;
    v_ids := array(
        select x.id from {schema}.lane l
         cross join lateral (
               select j.id, j.kind from {schema}.job j
                where j.queue = l.queue and j.priority = l.priority and j.lease is null and j.run_at <= v_now
                  and (j.run_at, j.id + 0) >= (l.mark_at, l.mark_id)
                order by j.run_at, j.id + 0 limit p_most) x
         where x.kind = p.kind limit p_most);
    if v_ids <> '{}' then
        -- More jobs may wait at the gate that these have passed, and would use up a limit that other kinds share.
        if not p.behind and p.rewound_at not between v_now - interval '1 minute' and v_now and exists (
            select from {schema}.gated g where g.job_id = any (v_ids) and num_nonnulls(g.concurrency_key, g.rate_key) > 0) then
            p.last_id := 0;
            p.rewound_at := v_now;
            p.behind := true;
        end if;
        if {schema}.park_paused(p.kind, v_ids) > p_most / 10 then
            p.behind := true;
        end if;
    end if;
    return p;
end
$fn$;

-- pass_paused_kind: park or release the next p_most jobs of a kind. Internal; called by pass_notes.
--
-- Returns  the ids that were released. The caller sends the wake-ups.
create or replace function {schema}.pass_paused_kind(p_kind text, p_most integer) returns bigint[]
language plpgsql {pinned_joins} as $fn$
declare
    c_name     constant text := {paused_prefix} || p_kind;
    v_row      {schema}.kind_parking;
    v_ids      bigint[];
    v_admitted bigint[] := '{}';
begin
    select k.* into v_row from {schema}.kind_parking k where k.kind = p_kind for update skip locked;
    if not found then
        return '{}';
    end if;
    if exists (select from {schema}.paused_kind k where k.kind = p_kind) then
        v_row := {schema}.park_next(v_row, p_most);
    else
        v_ids := array(select w.job_id from {schema}.need_job w where w.need = c_name and w.waits order by w.tries, w.since limit p_most
                          for update skip locked);
        if v_ids = '{}' and not exists (select from {schema}.need_job w where w.need = c_name and w.waits) then
            delete from {schema}.kind_parking k where k.kind = p_kind;
            return '{}';
        end if;
        v_admitted := {schema}.admit_needing(v_ids, null, clock_timestamp());
        delete from {schema}.need_job w where w.job_id = any (v_ids) and not w.waits;
        v_row.behind := found;
    end if;
    update {schema}.kind_parking k
       set last_id = v_row.last_id, rewound_at = v_row.rewound_at, behind = v_row.behind, checked_at = clock_timestamp()
     where k.kind = p_kind;
    {core.add_timer({need_gate}, c_name)} where v_row.behind;
    return v_admitted;
end
$fn$;
