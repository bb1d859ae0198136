from supervisor.testing import *
