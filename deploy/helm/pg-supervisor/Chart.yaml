apiVersion: v2
name: pg-supervisor
description: "Background jobs in PostgreSQL: jobs commit with your data, a supervisor runs them."
type: application
version: 0.12.0
appVersion: "0.12.0"
keywords: [postgresql, jobs, queue, outbox]
