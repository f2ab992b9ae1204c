"""The settings that a new Wagtail site reads from its environment."""

import os

import dj_database_url

from .base import STORAGES

DATABASES = {"default": dj_database_url.config()}
SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = ["site.test"]

if "FILES_BUCKET" in os.environ:
    STORAGES["default"] = {
        "BACKEND": "storages.backends.s3.S3Storage",
        "OPTIONS": {
            "bucket_name": os.environ["FILES_BUCKET"],
            "endpoint_url": os.environ["FILES_LOCAL_ENDPOINT"],
            "custom_domain": "files.site.test/site",
            "file_overwrite": False,
        },
    }
WAGTAILDOCS_SERVE_METHOD = "serve_view"
