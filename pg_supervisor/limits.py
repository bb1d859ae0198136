from supervisor.limits import *
