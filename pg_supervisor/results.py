from supervisor.results import *
