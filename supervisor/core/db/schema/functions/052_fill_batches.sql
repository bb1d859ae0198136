-- Claiming the rest of a batch, whose first jobs an ordinary claim has taken (service/worker/claiming/batch_filler.py).

-- batch_candidates: lock the next due jobs of a lane that can share a call with the claimed job p_id. Internal.
--
-- Params   p_headers: the names of the headers that must be equal, or missing from both jobs. p_wanted: the most jobs.
--          p_most_rows: the most unclaimed rows to read from the lane, and again from the job's fair key, whose jobs
--          are far apart if the lane has many keys. p_in_order: pass no job of another kind, except those in p_foreign.
-- Returns  tids: their rows, in the order of the lane. passed: the lane has jobs of this kind that cannot join.
-- Locks    only these rows, with SKIP LOCKED.
-- Index    job_pkey, job_lane and job_fair, by the planner settings of the caller.
create or replace function {schema}.batch_candidates(
    p_id bigint, p_headers text[], p_wanted integer, p_most_rows integer, p_in_order boolean, p_foreign text[],
    p_now timestamptz, out tids tid[], out passed boolean
) language plpgsql as $fn$
declare
    v_job  record;
    v_name text;
    r      record;
begin
    tids := '{}';
    passed := false;
    select j.queue, j.priority, j.run_at, j.kind, j.timeout, j.headers, j.fair_key into v_job from {schema}.job j where j.id = p_id;
    if not found or v_job.kind = any (p_foreign) then
        return;
    end if;
    <<candidates>>
    for r in
        (select j.ctid as tid, j.kind, j.timeout, j.headers from {schema}.job j
          where j.queue = v_job.queue and j.priority = v_job.priority and j.lease is null and j.run_at <= p_now
            and (j.run_at, j.id + 0) > (v_job.run_at, p_id)
          order by j.run_at, j.id + 0 limit p_most_rows)
        union all
        (select j.ctid, j.kind, j.timeout, j.headers from {schema}.job j
          where j.queue = v_job.queue and j.priority = v_job.priority and j.lease is null and j.fair_key = v_job.fair_key
            and j.run_at between v_job.run_at and p_now
          order by j.run_at limit p_most_rows)
    loop
        if r.kind <> v_job.kind then
            exit when p_in_order and r.kind <> all (p_foreign);
            continue;
        end if;
        foreach v_name in array p_headers loop
            if r.headers -> v_name is distinct from v_job.headers -> v_name then
                passed := true;
                continue candidates;
            end if;
        end loop;
        if r.timeout is distinct from v_job.timeout then
            passed := true;
        elsif r.tid <> all (tids) then
            -- A row that has changed since it was read has another ctid, and is left out.
            tids := tids || array(
                select x.tid from (select j.ctid as tid from {schema}.job j where j.ctid = r.tid limit 1 for no key update skip locked) x
                 where x.tid = r.tid);
            exit when cardinality(tids) >= p_wanted;
        end if;
    end loop;
end
$fn$;

-- fill_batches: claim the jobs of one lane that can join some unfilled batches, past the jobs that cannot.
--
-- Moves    queued -> running. The jobs that are passed keep their places, and no mark moves. So a fair key whose jobs
--          are taken early has its next turn that much later.
-- Params   p_batches: a JSON array with an object for each batch, the first to start first. id: its last claimed job.
--          wanted, headers, most_rows, and p_in_order: as in batch_candidates. has_slot: it can start at once.
--          p_limit: the sum of "wanted". The others: as in work (050_work.sql), for a single lane.
-- Returns  rows like those of work, without marks. The control row has "bytes", "now" and "limited" as there, and
--          "lacking": by id, how many jobs each batch still lacks although others of its kind are waiting.
-- Seams    those of work that enforce pauses and the limits of queues.
-- Locks    as in work.
create or replace function {schema}.fill_batches(
    p_session bigint, p_queues text[], p_priorities smallint[], p_mark_at timestamptz[], p_mark_id bigint[], p_batches jsonb,
    p_limit integer, p_in_order boolean, p_foreign text[], p_running integer[], p_bytes integer
) returns table (
    id bigint, claims bigint, kind text, payload text, headers text, attempts integer, max_attempts integer, crashes integer,
    timeout_s float8, created_at timestamptz, run_at timestamptz, tid tid
) language plpgsql {pinned_joins} set enable_sort = off set enable_material = off as $fn$
#variable_conflict use_column
declare
    v_recorded_kinds text[];
    v_batch          record;
    v_found          record;
    v_wanted         integer;
    v_lacking        jsonb := '{}';
    v_bytes          bigint := 0;
    -- for the seams, as in work
    p_hands          constant integer := p_limit;
    v_now            timestamptz;
    v_floor          timestamptz;
    v_queues         text[] := p_queues;
    v_first          integer := 1;
    v_last           integer := 1;
    v_room           integer := p_limit;
    v_configured     text[];
    v_queue          text;
    v_ids            bigint[] := '{}';
    v_tokens         bigint[] := '{}';
    v_next_start     timestamptz;
    v_limited_queues text[];
    v_unread         integer[];
    v_blocked        boolean;
    v_left           boolean;
    {seam.claim_variables()}
begin
    if current_setting('transaction_isolation') <> 'read committed' then
        raise exception 'fill_batches needs READ COMMITTED, not %', current_setting('transaction_isolation') using errcode = 'QS002';
    end if;
    perform pg_advisory_xact_lock_shared({schema}.claims_key());
    select s.recorded_kinds into v_recorded_kinds from {schema}.session s where s.id = p_session and s.closed_at is null;
    if not found then
        raise exception 'session % is closed', p_session using errcode = 'QS001';
    end if;
    v_now := clock_timestamp();
    v_floor := v_now;
    {seam.before_claim()}
    {seam.claim_limited()}
    for v_batch in
        select * from jsonb_to_recordset(p_batches) as b (id bigint, wanted integer, headers text[], most_rows integer, has_slot boolean)
    loop
        v_wanted := least(v_batch.wanted, v_room - cardinality(v_ids));
        exit when v_wanted <= 0 or v_queues[1] is null or v_bytes >= p_bytes;
        v_found := {schema}.batch_candidates(v_batch.id, v_batch.headers, v_wanted, v_batch.most_rows, p_in_order, p_foreign, v_now);
        if v_found.passed and cardinality(v_found.tids) < v_wanted then
            v_lacking := v_lacking || jsonb_build_object(v_batch.id, v_wanted - cardinality(v_found.tids));
        end if;
        for id, claims, kind, payload, headers, attempts, max_attempts, crashes, timeout_s, created_at, run_at, tid in
            update {schema}.job j
               set lease = p_session, claims = j.claims + 1, attempts = j.attempts + 1, started_at = v_now,
                   had_slot = v_batch.has_slot and (j.kind = any (v_recorded_kinds)) is not true
              from unnest(v_found.tids) as p (tid)
             where j.ctid = p.tid
            returning j.id, j.claims, j.kind,
                      case when pg_column_size(j.payload) < 8192 and pg_column_compression(j.payload) is null then j.payload::text end,
                      j.headers::text, j.attempts, j.max_attempts, j.crashes,
                      case when least(j.start_by, j.finish_by) < v_now then 0 else extract(epoch from j.timeout)::float8 end,
                      j.created_at, j.run_at, j.ctid
        loop
            if payload is null and (v_queue is not null or v_bytes < p_bytes) then
                select j.payload::text into payload from {schema}.job j where j.ctid = tid;
                v_bytes := v_bytes + octet_length(payload);
            end if;
            v_ids := v_ids || id;
            v_tokens := v_tokens || claims;
            return next;
        end loop;
    end loop;
    {seam.claimed_limited()}
    id := null;
    payload := json_build_object('bytes', v_bytes, 'now', extract(epoch from v_now), 'limited', v_limited_queues, 'lacking', v_lacking)::text;
    return next;
end
$fn$;
