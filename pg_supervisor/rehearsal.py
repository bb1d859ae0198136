from supervisor.rehearsal import *
