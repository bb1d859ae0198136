from supervisor.pydantic_ai import *
