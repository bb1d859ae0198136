from supervisor.django import *
