from supervisor.schedules import *
