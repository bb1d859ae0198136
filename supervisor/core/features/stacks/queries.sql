-- ask_stack: ask where a running job is. See core/features/stacks/sql/stack_requests.sql.
select 1 from {schema}.ask_stack(%(id)s::bigint)


-- stack_of: read the state of a job, its worker, and the latest answer about its present run.
--
-- Returns  no row if there is no such job. The times are texts. `now` is the time of this statement.
-- Index    job_pkey, stack_job.
select v.status, s.name, p.version, coalesce(p.expires_at > clock_timestamp(), false), to_json(clock_timestamp()) #>> '{}' as now,
       to_json(a.at) #>> '{}', a.answer
  from {schema}.jobs_of(array[%(id)s::bigint]) v
  left join {schema}.job j on j.id = %(id)s::bigint
  left join {schema}.session s on s.id = j.lease
  left join {schema}.parent p on p.id = s.parent
  left join lateral (select x.at, x.answer from {schema}.stack x
                      where x.job_id = j.id and x.claims = j.claims and j.lease is not null and x.answer is not null
                      order by x.at desc limit 1) a on true


-- open_stack_questions: list the jobs about which somebody has asked lately, and has got no answer since.
select distinct q.job_id
  from {schema}.stack q
 where q.answer is null and q.at > clock_timestamp() - interval '1 minute'
   and not exists (select from {schema}.stack a where a.job_id = q.job_id and a.answer is not null and a.at > q.at)
 limit %(most)s


-- store_stack: store where a run is, unless its job has moved on.
insert into {schema}.stack (job_id, claims, answer)
select j.id, j.claims, %(answer)s::text from {schema}.job j where j.id = %(id)s::bigint and j.claims = %(claims)s::bigint
returning 1
