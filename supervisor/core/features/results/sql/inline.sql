-- The SQL for results that is pasted into core functions (core/db/schema/functions/seams.sql).


-- ids_with_data(ids): those of these jobs that have a result, and when it expires.
select r.job_id, r.expires_at from {schema}.result r where r.job_id = any ($ids)


-- erase(ids): delete the results of these jobs.
delete from {schema}.result r where r.job_id = any ($ids);


-- prune(now, limit): the retention tasks for expired results that no workflow gathers, and for expired subscriptions.
when 'results' then
    delete from {schema}.result r where r.ctid = any (array(
        select x.ctid from {schema}.result x
         where x.expires_at < $now
           and not exists (select from {schema}.job_after l where l.parent = x.job_id and l.failed = 'gather' offset 0)
         order by x.expires_at limit $limit for update skip locked));
when 'awaited' then
    delete from {schema}.awaited a where a.ctid = any (array(
        select x.ctid from {schema}.awaited x where x.until < $now limit $limit for update skip locked));


-- both_forms(text): the columns value, exact and unset for a text of finish_with_results.
coalesce(nullif(split_part($text, {exact_separator}, 1), ''), 'null')::jsonb, nullif(split_part($text, {exact_separator}, 2), '')::json,
nullif(split_part($text, {exact_separator}, 3), '')::json
