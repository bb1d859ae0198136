from supervisor.dashboard import *
