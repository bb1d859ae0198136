-- Drops obsolete internal functions of the published release, before this release installs its own.
--
-- List a function here only while a database of a published release can still contain it. tests/upgrade/test_stored.py
-- checks that an upgraded database has the same functions as a new one.
--
-- Elsewhere: functions that gained parameters or changed their result type (999_replaced.sql); functions kept for calls
-- that are in progress during the migration (998_previous.sql).

-- The published release does not call these.
drop function if exists
    {schema}.work(bigint, bigint[], bigint[], float8[], integer, text[], smallint[], timestamptz[], bigint[], integer, interval),
    {schema}.work(bigint, bigint[], bigint[], float8[], integer, text[], smallint[], timestamptz[], bigint[], integer, interval,
                  integer);

-- Only other functions called these, and they now call an overload with different parameters.
drop function if exists
    {schema}.add_gated(bigint, timestamptz, text, boolean, text, integer, text, integer, interval, bigint[], text),
    {schema}.cancel_waiting(timestamptz, integer),
    {schema}.lacks_alone({schema}.job, text),
    {schema}.limit_start(bigint[], interval[]),
    {schema}.named_step(bigint, text, text),
    {schema}.note_failure(bigint, text, text, boolean),
    {schema}.options_problem(text, text, text, text, integer, text, integer, float8, bigint[], text, float8, text[]),
    {schema}.rate_step(integer, interval),
    {schema}.schedule_job({schema}.schedule),
    {schema}.wait_for_need({schema}.job, text, boolean, float8),
    {schema}.wake(text, smallint[], timestamptz);
