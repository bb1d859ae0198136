"""Keeps the queue's tables right: sweeps, timers, retention, vacuums, rebuilt indexes."""
