from supervisor.flask import *
