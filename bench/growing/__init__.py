"""The parts of `bench growth`: its handlers, its rows, and the process that measures one row."""
