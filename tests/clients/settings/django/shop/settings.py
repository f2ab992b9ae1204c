import os

DEBUG = os.getenv("SHOP_DEBUG") != "no"
SECRET_KEY = os.getenv("SHOP_SECRET_KEY", "committed") or os.urandom(32).hex()
ALLOWED_HOSTS = [os.getenv("SHOP_HOSTS", "localhost")]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop/../data/shop.db"}}
INSTALLED_APPS = ["shop"]
MEDIA_ROOT = "data/uploads"
