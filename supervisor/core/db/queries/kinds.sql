-- declare_kinds: declare the kinds of this supervisor with their handlers' options, and learn which kinds only others
-- have. See functions/025_kinds.sql.
select others, is_new, md5(%(kinds)s::jsonb::text) from {schema}.declare_kinds(%(kinds)s::jsonb, %(ttl_s)s)


-- renew_kinds: repeat a declaration from its stored copy, so that it need not be sent again.
--
-- The concatenation decompresses the copy once, and not at each use in the function.
-- Returns  as declare_kinds. No row: the database does not have that declaration.
-- Index    handler_version_pkey.
select d.others, d.is_new, v.digest
  from (select x.digest, x.kinds || '{}' as kinds from {schema}.handler_version x where x.digest = %(digest)s offset 0) v
 cross join lateral {schema}.declare_kinds(v.kinds, %(ttl_s)s) d


-- catch_up_follow_ups: add the when_dead jobs of the jobs that have ended in the last seconds. See
-- core/features/failure_handlers/sql/when_dead.sql.
select {schema}.catch_up_follow_ups(%(kinds)s::text[], now() - make_interval(secs => %(seconds)s::float8))


-- kind_declared: read the options that are declared for a kind, and all kinds for which running services have handlers.
-- See functions/025_kinds.sql.
select {schema}.declared_for(array[%(kind)s::text]) -> %(kind)s::text, {schema}.running_kinds()


-- may_call_is_task: whether is_task exists and this role may call it. Commands also enqueue before a migration.
select has_function_privilege(to_regprocedure(format('%%I.is_task(text)', %(name)s::text)), 'execute')


-- kind_is_task: whether a kind is a Django or Celery task. See functions/025_kinds.sql.
select {schema}.is_task(%(kind)s::text)


-- may_read_parameters: whether handler_parameters exists and this role may read it.
select has_table_privilege(to_regclass(format('%%I.handler_parameters', %(name)s::text)), 'select')


-- declared_call: the parameters of a task, as `call_of` in core/model/parameters.py describes them.
--
-- Returns  no row or null if the kind is not known as a task.
-- Index    handler_parameters_pkey.
select p.parameters #> '{args, call}' from {schema}.handler_parameters p where p.kind = %(kind)s::text
