pytest_plugins = ["supervisor.testing.pytest"]
