"""Tests on a Citus cluster: `make citus`. They crash the servers that TEST_CITUS_URLS names.

The names of the files do not begin with `test_`, so that `make test-all` does not collect them.
"""
