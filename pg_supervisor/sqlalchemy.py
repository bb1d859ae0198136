from supervisor.sqlalchemy import *
