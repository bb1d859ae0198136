-- 0051_rare_events: the counts that alerts need, which must outlive the process that has counted them.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

create table {schema}.rare_event (
    minute     timestamptz      not null,
    event      text collate "C" not null,
    -- the name of the supervisor, and a kind or a signal; each is empty if the event is not counted by it
    supervisor text collate "C" not null,
    detail     text collate "C" not null,
    n          bigint           not null,
    primary key (minute, event, supervisor, detail)
);
