-- summarize_kind: the summary of one kind of workflow, as JSON text. See workflows/sql/summary.sql.
select to_json(s)::text from {schema}.workflow_summary(%(kind)s::text) s
