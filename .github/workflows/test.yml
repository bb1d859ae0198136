# This workflow is linted with actionlint, but it has never run on GitHub. The project's full CI is .ci/run.
name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make check
      - run: make demo
      # The runner lacks Debian's PostgreSQL 15. With an empty CI, the test that needs it is skipped.
      - run: make test CI=
