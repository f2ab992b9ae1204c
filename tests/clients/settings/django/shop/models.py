from django.db import models


class Product(models.Model):
    manual = models.FileField(upload_to="manuals/%Y")
    photo = models.FileField(upload_to="photos")
