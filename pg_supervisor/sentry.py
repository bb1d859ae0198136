from supervisor.sentry import *
