-- Skipping items on which a maintenance task (the column `chore`) has failed, so that they do not block the other
-- items. Nothing is lost: the item stays where it is, and the task ignores it for a while.

-- put_aside: make a task skip an item for 5 seconds, times four after each further failure, up to 15 minutes. Internal.
--
-- Only a failure after the pause counts as a further one: during its pause, the item was not tried. The pause of an
-- item that has succeeded since is 0, so its next one is 5 seconds again.
create or replace function {schema}.put_aside(p_chore text, p_item text) returns void
language sql as $fn$
    insert into {schema}.set_aside as a (chore, item, pause, until)
    values (p_chore, p_item, interval '5 seconds', clock_timestamp() + interval '5 seconds')
        on conflict (chore, item) do update
       set (pause, until) = (select p, clock_timestamp() + p
                               from least(greatest(4 * a.pause, excluded.pause), interval '15 minutes') as p)
     where a.until <= clock_timestamp()
$fn$;

-- items_aside: the items that a task currently skips. Internal.
create or replace function {schema}.items_aside(p_chore text) returns text[]
language plpgsql as $fn$
begin
    return array(select a.item from {schema}.set_aside a where a.chore = p_chore and a.until > clock_timestamp());
end
$fn$;
