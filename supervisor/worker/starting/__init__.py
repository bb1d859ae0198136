"""From a new process to a worker that may take jobs: preload.py, then boot.py, start_hooks.py and patch_probes.py."""
