-- The progress that running jobs report.

-- say_progress: store the progress that running jobs report.
--
-- Params   parallel arrays. ids, claims: the runs, each once. shares: fractions from 0 to 1. notes: progress messages.
-- Returns  how many were stored. Jobs that the session no longer holds are skipped.
-- Locks    the rows that it writes, with SKIP LOCKED: a finishing or cancelled job needs no progress. The updates are
--          HOT.
create or replace function {schema}.say_progress(p_session bigint, p_ids bigint[], p_claims bigint[], p_shares real[], p_notes text[])
returns integer
language plpgsql {pinned_joins} as $fn$
declare
    v_count integer;
begin
    with leased as materialized (
        select j.ctid as tid, array_position(p_ids, j.id) as ord from {schema}.job j
         where j.id = any (p_ids) and j.lease = p_session and j.claims = p_claims[array_position(p_ids, j.id)]
           for no key update of j skip locked)
    update {schema}.job j
       set progress = p_shares[h.ord], progress_note = p_notes[h.ord], progress_at = clock_timestamp()
      from leased h
     where j.ctid = h.tid;
    get diagnostics v_count = row_count;
    return v_count;
end
$fn$;
