from supervisor.kinds import *
