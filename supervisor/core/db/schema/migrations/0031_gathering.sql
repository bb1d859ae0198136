-- 0031_gathering: what a job needs to get the results of the jobs that it gathers.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- For a link of a gather: its job stopped waiting while the gathered job was queued or running. null: it has not.
alter table {schema}.job_after add column withdrawn boolean;

-- A gathered job has ended in its handler's own transaction, and this run (its session and token) stores the result when
-- the handler has returned. null: `value` is the result.
alter table {schema}.result add column owed_by bigint, add column owed_claims bigint;

-- Under release 0.2.0 a cancel removed the links of a gather, and after a retry nothing woke the job.
with linked as (
    insert into {schema}.job_after (parent, child, failed)
    select distinct m.id, s.job_id, 'gather'
      from {schema}.step s cross join lateral unnest(s.jobs) as m (id)
     where s.state = 'waiting' and s.kind = 'jobs' and m.id <> s.job_id
       and not exists (select from {schema}.job_after l where l.child = s.job_id)
    returning child)
insert into {schema}.gate_note (gate, key) select distinct 5, 'j:' || l.child from linked l;
