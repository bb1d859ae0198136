from supervisor.flask import use_app

from app import create_app  # also imports the handlers

application = use_app(create_app)
