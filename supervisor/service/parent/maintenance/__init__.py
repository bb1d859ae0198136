"""Maintains the queue's tables: sweeps, timers, retention, vacuums and index rebuilds."""
