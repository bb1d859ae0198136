-- 0062_submissions: the dashboard's forms that have been carried out, and the kinds and HTTP statuses of failures.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create table {schema}.submission (
    -- A digest of the page's random id and of the form's fields.
    key    text collate "C" primary key,
    at     timestamptz not null default clock_timestamp(),
    -- What the dashboard has answered. null: a command of several transactions has not finished.
    answer jsonb
);
create index submission_at on {schema}.submission (at);

-- Failures now keep HTTP statuses apart (failure_of in ../functions). The latest dead jobs get their new failure here. Their
-- number is limited, because other tables are locked meanwhile.
update {schema}.failed_job f
   set failure = left(md5(f.type || E'\n' || n.message || E'\n' || f.place), 12), message = replace(n.message, '##', '#N')
  from (select x.job_id, left(regexp_replace(parts[1], '[[:alnum:]_]*[0-9][[:alnum:]_.:+-]*', '#', 'g') || parts[2]
                              || regexp_replace(parts[3], '[[:alnum:]_]*[0-9][[:alnum:]_.:+-]*', '#', 'g'), 200) as message
          from (select id, last_error from {schema}.dead_letter order by finished_at desc limit 10000) d
          join {schema}.failed_job x on x.job_id = d.id
         cross join string_to_array(regexp_replace(
                   ltrim(substr(left(split_part(d.last_error, E'\n', 1), 400), length(x.type) + 1), ': '),
                   '((?:[h]ttp(?:/[0-9.]+)?|status|code|error|response|returned|responded with|got)[ :=''"(\[]+'
                   || case when x.type ~* 'http|status|api|response' then '|^)' else ')' end
                   || '(30[0-8]|4[0-5][0-9]|5[0-2][0-9])(?![0-9a-z_]|[.:-][0-9])', E'\\1\n\\2\n', 'i'), E'\n') as parts
         where cardinality(parts) = 3) n
 where f.job_id = n.job_id;

create index concurrently failed_job_kinds on {schema}.failed_job (failure, kind);
