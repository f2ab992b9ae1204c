"""The settings that a new Wagtail site reads from its environment."""

import os

import dj_database_url

DATABASES = {"default": dj_database_url.config()}
SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = ["site.test"]
