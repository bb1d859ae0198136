-- 0069_hash_seed: the hash seed of this database's workers, so that all of them iterate over a set in the same order.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- In the row of version 1: a secret value for PYTHONHASHSEED. It never changes, because recorded steps depend on it.
alter table {schema}.migration add column hash_seed bigint;
-- The first 32 bits of a UUID are random. 0 would turn the randomization off.
update {schema}.migration set hash_seed = greatest(1, ('x' || left(gen_random_uuid()::text, 8))::bit(32)::bigint) where version = 1;
