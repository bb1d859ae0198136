from supervisor.needs import *
