"""Girder Worker has no settings file, so this module configures its application. The tasks are its own examples."""

import os

from girder_worker.app import app

app.conf.update(broker_url=os.environ["TEST_REDIS"], imports=["girder_worker._test_plugins.tasks"])
