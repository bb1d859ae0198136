from supervisor.orders import *
