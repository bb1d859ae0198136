-- 0028_fronts: how far the claims of all workers have come (functions/053_fronts.sql).
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.
--
-- Each sequence holds the id of a job. A sequence is written in place, without a lasting lock. So no claim waits for
-- another one, and no old snapshot keeps old values.
create sequence {schema}.front_0 minvalue -9223372036854775808;
create sequence {schema}.front_1 minvalue -9223372036854775808;
create sequence {schema}.front_2 minvalue -9223372036854775808;
create sequence {schema}.front_3 minvalue -9223372036854775808;
create sequence {schema}.front_4 minvalue -9223372036854775808;
create sequence {schema}.front_5 minvalue -9223372036854775808;
create sequence {schema}.front_6 minvalue -9223372036854775808;
create sequence {schema}.front_7 minvalue -9223372036854775808;
