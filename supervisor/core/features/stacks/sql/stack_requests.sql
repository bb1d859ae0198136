-- Requests for the current stack trace of a running job.
--
--   ask_stack --> a notification, and a request row for supervisors that cannot receive notifications
--   the job's supervisor --> a row with the answer
--
-- What must hold   Rows are never updated, only inserted and pruned after a minute, so nobody waits for a lock.

-- ask_stack: ask a running job's supervisor for its stack trace. Nothing happens if the job is not running.
--
-- Sends    a notification.
-- Writes   no row in a read-only transaction. Then only a supervisor that gets notifications answers.
-- Rights   those of its owner, so that a reader can ask.
create or replace function {schema}.ask_stack(p_id bigint) returns void
language plpgsql security definer
set search_path = pg_catalog, pg_temp as $fn$
declare
    v_claims bigint;
begin
    select j.claims into v_claims from {schema}.job j where j.id = p_id and j.lease is not null;
    if not found then
        return;
    end if;
    if not current_setting('transaction_read_only')::boolean then
        insert into {schema}.stack (job_id, claims) values (p_id, v_claims);
    end if;
    perform pg_notify({channel}, json_build_object('stack', p_id)::text);
end
$fn$;
