from supervisor.settings import *
