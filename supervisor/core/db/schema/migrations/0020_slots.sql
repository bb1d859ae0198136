-- 0020_slots: the slots of running workers, changed without a restart.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

-- How many jobs each worker of this supervisor runs at a time, if an operator has changed that; null: as its settings
-- say. A supervisor that starts again has a new row.
alter table {schema}.parent
    add column slots integer,
    add constraint parent_slots_check check (slots between 1 and 1000) not valid;
