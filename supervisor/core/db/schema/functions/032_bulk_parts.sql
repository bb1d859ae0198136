-- Support for a bulk enqueue with unique keys that is too large for one statement (core/client/bulk_parts.py).
--
-- The client sends such jobs in the order of their keys. To keep the order in which they run, it first reserves their
-- ids and a common creation time, and then calls enqueue_many with {"part": jobs, "ids": [...], "at": time}.

-- reserve_ids: take ids for jobs that this transaction will enqueue in parts. Internal.
--
-- Params   p_relinks: whether a job with prerequisites may replace an existing job.
-- Returns  one row: the ids in increasing order, and the time.
create or replace function {schema}.reserve_ids(p_count integer, p_relinks boolean) returns table (ids bigint[], at timestamptz)
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    {seam.before_parts(p_relinks)}
    return query select array(select nextval('{schema}.job_id_seq') from (select generate_series(1, p_count)) n),
                        greatest(clock_timestamp(), transaction_timestamp());  -- the clock may have been set back
end
$fn$;

-- check_reserved: reject ids or a time that would let a producer's job pass for another job. Internal.
--
-- The primary key rejects the id of a job that has not finished.
-- Locks    none afterwards: the exception releases those on the history.
create or replace function {schema}.check_reserved(p_ids bigint[], p_at timestamptz) returns void
language plpgsql {pinned_scans} as $fn$
declare
    v_first bigint;
    v_last  bigint;
begin
    select min(i.id), max(i.id) into v_first, v_last from unnest(p_ids) as i (id);
    if (p_at between transaction_timestamp() and clock_timestamp() + interval '1 day'
        and v_first >= (select s.seqmin from pg_sequence s where s.seqrelid = '{schema}.job_id_seq'::regclass)
        and v_last <= currval('{schema}.job_id_seq')) is not true
       -- A range needs one probe for each day of the history, and not one for each id.
       or exists ((select h.id from {schema}.history h where h.id between v_first and v_last
                   union all
                   select d.id from {schema}.dead_letter d where d.id between v_first and v_last)
                  intersect
                  select unnest(p_ids)) then
        raise exception 'ids and at must come from reserve_ids, in the same transaction' using errcode = '22023';
    end if;
    raise sqlstate 'QS003';
exception when sqlstate 'QS003' then
    return;
end
$fn$;
