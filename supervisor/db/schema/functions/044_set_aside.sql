-- Skipping items on which a maintenance task (a chore, db/chores.py) has failed, so that they do not block the other
-- items. Nothing is lost: the item stays where it is, and the task ignores it for a while.

-- put_aside: make a task skip an item for 5 seconds, times four after each further failure, up to 15 minutes. Internal.
create or replace function {schema}.put_aside(p_chore text, p_item text) returns void
language sql as $fn$
    insert into {schema}.set_aside as a (chore, item, pause, until)
    values (p_chore, p_item, interval '5 seconds', clock_timestamp() + interval '5 seconds')
        on conflict (chore, item) do update
       set pause = least(4 * a.pause, interval '15 minutes'), until = clock_timestamp() + least(4 * a.pause, interval '15 minutes')
$fn$;

-- items_aside: the items that a task currently skips. Internal.
create or replace function {schema}.items_aside(p_chore text) returns text[]
language plpgsql as $fn$
begin
    return array(select a.item from {schema}.set_aside a where a.chore = p_chore and a.until > clock_timestamp());
end
$fn$;
