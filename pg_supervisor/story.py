from supervisor.story import *
