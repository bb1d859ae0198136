-- Seeds: what the jobs that the queue creates derive their idempotency keys from.
--
--   a scheduled run      the database's salt for that time, the schedule's name and the tick
--   a child job          its gather, its own kind and arguments (workflows/journal/keys.py), and earlier repetitions
--   a failure handler    the failed job, the sort of handler, and how many of that sort the job has had
--
-- Header           A worker reads the seed from a header, which also has the job's id. So a copy of the header has no
--                  effect on another job.
-- Earlier jobs     A job without the header, such as one from before release 0.11, keeps the keys of its id.

-- seed_from: the seed that stands for a text. Internal; inlined.
create or replace function {schema}.seed_from(p_text text) returns uuid
language sql stable as $fn$
    select encode(substr({schema}.key_digest(p_text), 1, 16), 'hex')::uuid
$fn$;

-- time_text: a time as a text that depends on no setting and on no version of PostgreSQL. Internal; inlined.
create or replace function {schema}.time_text(p_at timestamptz) returns text
language sql stable as $fn$
    select to_char(p_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US')
$fn$;

-- own_seed: the seed in the headers of the job p_id, or null if it has none of its own. Internal; inlined.
create or replace function {schema}.own_seed(p_id bigint, p_headers jsonb) returns text
language sql immutable as $fn$
    select case when split_part(p_headers ->> {seed_header}, ' ', 1) = p_id::text then split_part(p_headers ->> {seed_header}, ' ', 2) end
$fn$;

-- choose_salt: give the database the random value that tells its scheduled runs from those of others. Internal.
--
-- It is chosen with the first schedule, not with the schema. So a backup has it, but a template for tenants does not.
-- Rights   those of its owner.
create or replace function {schema}.choose_salt() returns void
language sql security definer set search_path = pg_catalog, pg_temp as $fn$
    update {schema}.migration m set salt = gen_random_uuid(), salt_database = current_database(), earlier_salts = null, earlier_salts_until = null
     where m.version = (select x.version from {schema}.migration x where x.version = 1 and x.salt is null for update skip locked)
$fn$;

-- renew_salt: do what choose_salt does, and give a copy under another name its own salt for the ticks from now on. Internal.
--
-- The copy may be a restored backup, which repeats earlier ticks. So those keep their salt.
-- Locks    waits for another call in the same copy, because a later tick must not get the salt that it is replacing.
-- Rights   those of its owner.
create or replace function {schema}.renew_salt() returns void
language sql security definer set search_path = pg_catalog, pg_temp as $fn$
    select {schema}.choose_salt();
    update {schema}.migration m
       set salt = gen_random_uuid(), salt_database = current_database(),
           earlier_salts = m.earlier_salts || m.salt, earlier_salts_until = m.earlier_salts_until || clock_timestamp()
     where m.version = 1 and m.salt is not null and m.salt_database is distinct from current_database()
$fn$;

-- tick_seed: the seed of a schedule's run. Internal.
create or replace function {schema}.tick_seed(p_name text, p_tick timestamptz) returns uuid
language sql stable as $fn$
    select {schema}.seed_from('schedule ' || coalesce(m.earlier_salts[1 + width_bucket(p_tick, m.earlier_salts_until)], m.salt)
                              || ' ' || {schema}.time_text(p_tick) || ' ' || p_name)
      from {schema}.migration m where m.version = 1
$fn$;
