-- What operators do with the steps of a dead or cancelled job.

-- named_step: the step of a job that an operator names. Internal.
--
-- Params   p_step: the name of a step; if it was used several times: the name, '#' and the number of the use.
--          p_state: only steps in this state; null: in any.
-- Errors   22023 if there is none. The message names the existing steps.
create or replace function {schema}.named_step(p_id bigint, p_step text, p_state text) returns {schema}.step
language plpgsql stable as $fn$
declare
    v_step {schema}.step;
    v_some text;
    v_more bigint;
begin
    select s.* into v_step from {schema}.step s
     where s.job_id = p_id and (p_state is null or s.state = p_state)
       and (s.name || '#' || s.number = p_step or s.name = p_step and s.number = 1)
     order by s.name = p_step limit 1;
    if found then
        return v_step;
    end if;
    select string_agg(x.label, ', ' order by x.ord) filter (where x.ord <= 10), count(*) - 10 into v_some, v_more
      from (select s.name || case when s.number > 1 then '#' || s.number else '' end as label,
                   row_number() over (order by s.place, s.name, s.number) as ord
              from {schema}.step s where s.job_id = p_id and (p_state is null or s.state = p_state)) x;
    raise exception 'job % has no step %', p_id,
          case when v_some is null then case p_state when 'begun' then 'in doubt: retry it instead' else 'yet' end
               else quote_literal(p_step) || case p_state when 'begun' then ' in doubt' else '' end || ', only '
                    || translate(v_some, E'\r\n', '  ') || case when v_more > 0 then ' and ' || v_more || ' more' else '' end end
          using errcode = '22023';
end
$fn$;

-- forget_steps: let a dead or cancelled job begin again at a step. Internal.
--
-- Params   p_from: as in named_step; null: the first one.
create or replace function {schema}.forget_steps(p_id bigint, p_from text) returns void
language plpgsql as $fn$
declare
    v_place integer := 0;
begin
    if p_from is not null then
        v_place := ({schema}.named_step(p_id, p_from, null)).place;
    end if;
    delete from {schema}.step s where s.job_id = p_id and s.place >= v_place;
end
$fn$;

-- retry_job_from: retry a dead or cancelled job, and let it begin again at a step. A command of operators. Steps before
-- it keep their values.
--
-- Params   p_step: as in named_step; null: the job begins at its start.
-- Returns  the id; no row if the job is not dead or cancelled.
-- Rights   as retry_job.
create or replace function {schema}.retry_job_from(p_id bigint, p_step text) returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
begin
    perform from {schema}.dead_letter d where d.id = p_id for update;
    if found then
        perform {schema}.forget_steps(p_id, p_step);
        return query select * from {schema}.retry_job(array[p_id]);
    end if;
end
$fn$;

-- answer_step: say what became of a step that is in doubt, and retry its job. A command of operators.
--
-- Params   p_step: as in named_step. p_value: what the step returned. p_again: it did not happen, so run it again.
-- Returns  the id; no row if the job is not dead.
-- Rights   as retry_job.
create or replace function {schema}.answer_step(p_id bigint, p_step text, p_value json default null, p_again boolean default false)
returns setof bigint
language plpgsql security definer set search_path = pg_catalog, pg_temp as $fn$
declare
    v_step {schema}.step;
begin
    if p_again = (p_value is not null) then
        raise exception 'say either what the step returned, or that it must run again' using errcode = '22023';
    end if;
    perform from {schema}.dead_letter d where d.id = p_id for update;
    if not found then
        return;
    end if;
    v_step := {schema}.named_step(p_id, p_step, 'begun');
    if p_again then
        delete from {schema}.step s where s.job_id = p_id and s.name = v_step.name and s.number = v_step.number;
    else
        update {schema}.step s set state = 'done', value = p_value, ended_at = clock_timestamp()
         where s.job_id = p_id and s.name = v_step.name and s.number = v_step.number;
    end if;
    return query select * from {schema}.retry_job(array[p_id]);
end
$fn$;
