"""The statements of the outbox and the inbox, with a typed function for each. This folder is on the layer of db/."""
