from supervisor.errors import *
