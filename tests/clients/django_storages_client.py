"""Django's file storage on a bucket.

Usage: django_storages_client.py, with the variables of `ctl files env`
"""

import os
from datetime import timedelta
from urllib.request import urlopen

import django
import storages
from django.conf import settings
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage as storage
from django.utils import timezone

OPTIONS = {
    "bucket_name": os.environ["FILES_BUCKET"],
    "endpoint_url": os.environ["AWS_ENDPOINT_URL"],
    "region_name": os.environ["AWS_REGION"],
    "location": "django",
    "file_overwrite": False,
}
settings.configure(STORAGES={"default": {"BACKEND": "storages.backends.s3.S3Storage", "OPTIONS": OPTIONS}})
django.setup()

first = storage.save("photos/café 1+1.txt", ContentFile(b"first"))
second = storage.save(first, ContentFile(b"second"))
assert first != second and storage.size(second) == 6
assert abs(timezone.now() - storage.get_modified_time(first)) < timedelta(minutes=5)
assert storage.listdir("") == (["photos"], [])
assert sorted(f"photos/{name}" for name in storage.listdir("photos")[1]) == sorted([first, second])
with urlopen(storage.url(first), timeout=60) as response:
    assert (response.read(), response.headers["Content-Type"]) == (b"first", "text/plain")

# A file that is opened for writing becomes a multipart upload.
block = bytes(range(256)) * 4096
with storage.open("large.bin", "wb") as file:
    for _ in range(6):
        file.write(block)
with storage.open("large.bin") as file:
    assert file.read() == block * 6

for name in [first, second, "large.bin"]:
    storage.delete(name)
    assert not storage.exists(name)
print("django-storages", storages.__version__)
