-- The dashboard's record of the forms that it has carried out (dashboard/submissions.py).

-- note_submission: record that a form is being carried out, or store the answer to it.
--
-- Params   p_answer: null begins the record.
-- Returns  whether the record is new, or has got its answer.
-- Locks    the record. A second call with its key waits for the first one's transaction.
-- Index    submission_pkey, submission_at. Each new record deletes some that are older than a day.
create or replace function {schema}.note_submission(p_key text, p_answer jsonb) returns boolean
language plpgsql security definer set search_path = pg_catalog, pg_temp {pinned_joins} as $fn$
begin
    if p_answer is not null then
        update {schema}.submission s set answer = p_answer where s.key = p_key;
        return found;
    end if;
    delete from {schema}.submission s where s.key = any (array(
        select x.key from {schema}.submission x where x.at < now() - interval '1 day'
         order by x.at limit 100 for update skip locked));
    insert into {schema}.submission (key) values (p_key) on conflict do nothing;
    return found;
end
$fn$;
