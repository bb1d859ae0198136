-- Items on which upkeep has failed, so that they hold up no others (db/chores.py). Nothing is lost: the item itself stays
-- where it is, and its chore passes over it for a time.

-- put_aside: let a chore pass over an item: for 5 seconds, and four times as long after each further failure, up to 15
-- minutes. Internal.
create or replace function {schema}.put_aside(p_chore text, p_item text) returns void
language sql as $fn$
    insert into {schema}.set_aside as a (chore, item, pause, until)
    values (p_chore, p_item, interval '5 seconds', clock_timestamp() + interval '5 seconds')
        on conflict (chore, item) do update
       set pause = least(4 * a.pause, interval '15 minutes'), until = clock_timestamp() + least(4 * a.pause, interval '15 minutes')
$fn$;

-- items_aside: the items that a chore passes over now. Internal.
create or replace function {schema}.items_aside(p_chore text) returns text[]
language plpgsql as $fn$
begin
    return array(select a.item from {schema}.set_aside a where a.chore = p_chore and a.until > clock_timestamp());
end
$fn$;
