"""The queue: its model, SQL, clients, operators' commands and features, and what every process needs."""
