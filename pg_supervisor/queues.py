from supervisor.queues import *
