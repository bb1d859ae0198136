-- The SQL for prerequisites that is pasted into core functions (core/db/schema/functions/seams.sql).


-- validate_many(): check the prerequisites of a bulk enqueue.
--
-- Uses     the variables of enqueue_many. Sets v_problem, and v_after to the ids of all prerequisites.
if v_problem is null and enqueue_many.jobs @? '$[*].after' then
    select array_agg(distinct a.id) into v_after
      from jsonb_array_elements(enqueue_many.jobs) as e (value)
     cross join lateral jsonb_to_record(e.value) as x (after bigint[])
     cross join lateral unnest(x.after) as a (id);
    v_problem := case when v_after is not null then {schema}.parents_problem(v_after) end;
end if;


-- lock_links(): if a bulk enqueue may give an existing job new prerequisites, take the lock that prevents cycles.
--
-- Uses     the variables of enqueue_many.
if v_after is not null and exists (
    select from jsonb_array_elements(enqueue_many.jobs) as e (value)
     where e.value ->> 'unique_key' is not null and e.value ->> 'on_conflict' = 'replace' and e.value ->> 'after' <> '[]') then
    perform {schema}.order_links();
end if;
