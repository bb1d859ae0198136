-- no_time_limit: let the statements of this transaction take as long as they need.
select set_config('statement_timeout', '0', true)


-- keys_of_services: the ids of the keys that each running supervisor has. The first one encrypts.
--
-- Returns  name, keys. keys is null if its release does not report them.
select p.name, p.detail -> 'keys' from {schema}.parent p where p.expires_at > clock_timestamp() order by p.name


-- store_pages: how many pages the table of a store has, or the largest of its partitions.
--
-- Params   $table is filled in, here and below, and so are $column and $type.
select max(pg_catalog.pg_relation_size(t.id)) / current_setting('block_size')::bigint
  from (select '{schema}.$table'::regclass
         union all
        select relid from pg_catalog.pg_partition_tree('{schema}.$table')) as t (id)


-- rows_with_keys: the rows in a range of pages that need one of these keys.
--
-- Params   low, high: the range, as tids. keys: ids.
-- Returns  the table or partition, the row's location, and the bytes of its value.
-- Index    none: a scan of this range.
select t.tableoid, t.ctid::text, octet_length(t.$column::text)
  from {schema}.$table t
 where t.ctid >= %(low)s::tid and t.ctid < %(high)s::tid
   and exists (select from regexp_matches(t.$column::text, {encrypted_start}, 'g') as m where m[1] = any (%(keys)s::text[]))


-- values_at: the values at these locations. A row that has been changed since is missing.
--
-- Params   relation: a table or partition. places: tids.
select t.ctid::text, t.$column::text
  from {schema}.$table t
 where t.tableoid = %(relation)s::oid and t.ctid = any (%(places)s::tid[]) and t.$column is not null


-- replace_values: give rows new values, if they still have the old ones.
--
-- Params   relation, places: as for values_at. olds, news: a text for each place.
-- Returns  one row for each row that was changed.
-- Locks    these rows, for this one statement. It skips those that are locked, so it never waits for a worker.
with locked_rows as materialized (
    select t.ctid as place, array_position(%(places)s::tid[], t.ctid) as number
      from {schema}.$table t
     where t.tableoid = %(relation)s::oid and t.ctid = any (%(places)s::tid[])
       for no key update skip locked)
update {schema}.$table t set $column = replacement.new::$type
  from locked_rows
  join unnest(%(olds)b::text[], %(news)b::text[]) with ordinality as replacement (old, new, number) using (number)
 where t.tableoid = %(relation)s::oid and t.ctid = any (%(places)s::tid[]) and t.ctid = locked_rows.place
   and t.$column::text = replacement.old
returning true
