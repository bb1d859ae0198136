-- Checking the sequences after a move: logical replication copies rows, but not the sequences that gave out their ids.

-- sequences_behind: the sequences that would give out an id that is already stored.
--
-- Returns  each one's name, and the highest stored id.
-- Rights   those of its owner, because no role may read the sequences.
create or replace function {schema}.sequences_behind() returns table (name text, highest bigint)
language plpgsql security definer set search_path = pg_catalog, pg_temp set jit = off as $fn$
declare
    v_last_value bigint;
begin
    for name, highest in values
        ('job_id_seq', greatest(
            (select max(j.id) from {schema}.job j), (select max(h.id) from {schema}.history h),
            (select max(d.id) from {schema}.dead_letter d), (select max(d.id) from {schema}.deleted_job d),
            (select max(r.job_id) from {schema}.result r), (select max(u.job_id) from {schema}.unique_hold u))),
        ('outbox_id_seq', greatest(
            (select max(greatest(p.low - 1, (select max(o.id) from {schema}.outbox o where o.part = p.part))) from {schema}.outbox_part p),
            (select max(p.id) from {schema}.outbox_parked p), (select max(s.id) from {schema}.outbox_sent s))),
        ('inbox_parked_id_seq', (select max(p.id) from {schema}.inbox_parked p)),
        ('message_id_seq', (select max(m.id) from {schema}.message m)),
        ('gate_note_id_seq', (select max(n.id) from {schema}.gate_note n)),
        ('rate_id_seq', (select max(r.id) from {schema}.rate r)),
        ('rate_owed_id_seq', (select max(o.id) from {schema}.rate_owed o))
    loop
        -- Read after the ids, so that concurrent inserts cannot make a sequence seem behind.
        execute format('select last_value - (not is_called)::integer from {schema}.%I', name) into v_last_value;
        if v_last_value < highest then
            return next;
        end if;
    end loop;
end
$fn$;
