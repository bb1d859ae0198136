"""A worker's startup, in this order: preload.py, boot.py, start_hooks.py and patch_probes.py."""
