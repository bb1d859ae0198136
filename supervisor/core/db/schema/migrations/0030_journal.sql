-- 0030_journal: who has asked for a step, and in which order the handler has seen what came of its steps.
--
-- Placeholders  {schema} is the quoted schema name; nothing else is replaced.

alter table {schema}.step
    -- The branch of the handler that asked for the step, which use of the name that was in the branch, and digests of
    -- the arguments and of the handler's code (worker/durable/origin.py). null: release 0.2.0 has stored the step.
    add column origin text,
    -- When the handler got the step's value or error, by the same count as `place`. null: it has not got it yet.
    -- 0: it has cancelled the step instead.
    add column seen integer,
    -- For how long its branch had waited when the outcome came, in the run in which it came.
    add column took_s real,
    -- What a later run does about the step, if it does not just see the same again:
    --   next      its error or its cancellation has ended an attempt: the next run tries it again
    --   retry     the same, but only after a retry by an operator, which turns this into next
    --   answer    its function has run, but the value cannot be stored or read: an operator has to give it
    --   answered  an operator has given its value, and may correct it
    --   stop      and the names of what a run that skips the block of this transaction would miss (skipped_block.py)
    add column again text;

-- branch: the end of a task or thread of the handler. It has no value, only its place in the order.
alter table {schema}.step drop constraint step_kind_check;
alter table {schema}.step add constraint step_kind_check
    check (kind in ('step', 'transaction', 'sleep', 'signal', 'jobs', 'branch')) not valid;
