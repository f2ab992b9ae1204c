"""A shop on Django 5 whose rows are spread over shards: the models say by what, in their comments."""

import os
import urllib.parse

import django
from django.conf import settings

url = urllib.parse.urlsplit(os.environ["DATABASE_URL"])
settings.configure(
    USE_TZ=True,
    DATABASES={"default": {
        "ENGINE": "django.db.backends.postgresql", "NAME": url.path[1:], "USER": url.username,
        "PASSWORD": url.password, "HOST": url.hostname, "PORT": url.port,
    }},
)
django.setup()

from django.db import NotSupportedError, connection, models, transaction
from django.db.models import Count, F, Sum


class Country(models.Model):
    code = models.CharField(primary_key=True, max_length=2)
    name = models.CharField(max_length=50)

    class Meta:
        app_label = "shop"
        db_table_comment = "shard: reference"


class Customer(models.Model):
    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=50)
    country = models.ForeignKey(Country, on_delete=models.PROTECT)

    class Meta:
        app_label = "shop"
        db_table_comment = "shard key: id"


class Order(models.Model):
    id = models.BigAutoField(primary_key=True)
    customer = models.ForeignKey(Customer, on_delete=models.CASCADE)
    total = models.IntegerField()
    paid = models.BooleanField(default=False)

    class Meta:
        app_label = "shop"
        db_table_comment = "shard key: customer_id"


with connection.schema_editor() as editor:
    for model in (Country, Customer, Order):
        editor.create_model(model)

Country.objects.bulk_create([Country(code="de", name="Germany"), Country(code="fr", name="France")])
for number in range(12):
    customer = Customer.objects.create(name=f"customer {number}", country_id="de")
    for total in range(number % 4):
        Order.objects.create(customer=customer, total=total)
assert Customer.objects.count() == 12
assert Order.objects.count() == sum(number % 4 for number in range(12))

# Whole rows are written back, with the key that they had.
for customer in Customer.objects.order_by("id"):
    customer.country_id = "fr"
    customer.save()
    for order in customer.order_set.all():
        order.paid = True
        order.total += 1
        order.save()
assert set(Customer.objects.values_list("country__name", flat=True)) == {"France"}
assert Order.objects.filter(paid=True).count() == Order.objects.count()
assert Order.objects.aggregate(sum=Sum("total"))["sum"] == sum(n * (n + 1) // 2 for n in (k % 4 for k in range(12)))

most = Order.objects.values("customer").annotate(n=Count("id")).order_by("-n", "customer")[:2]
assert [row["n"] for row in most] == [3, 3]
buyer = Customer.objects.get(pk=most[0]["customer"])
with transaction.atomic():
    first = Order.objects.select_for_update().filter(customer=buyer).order_by("id")[0]
    first.total = 100
    first.save()
    Order.objects.create(customer=buyer, total=7)
    Order.objects.filter(customer=buyer, total__lt=100).update(total=F("total") * 2)
assert sorted(buyer.order_set.values_list("total", flat=True)) == [4, 6, 14, 100]
order, created = Order.objects.update_or_create(customer=buyer, total=100, defaults={"paid": False})
assert not created and not Order.objects.get(customer=buyer, pk=order.pk).paid

# A row that would have to move is not written twice.
other = Customer.objects.exclude(pk=buyer.pk).order_by("-id")[0]
there = Order.objects.count()
order.customer = other
try:
    order.save()
    raise AssertionError("a row has moved")
except NotSupportedError as error:
    assert "shard key" in str(error), error
assert Order.objects.count() == there

buyer.order_set.all().delete()
buyer.delete()
assert Customer.objects.count() == 11 and not Order.objects.filter(customer_id=buyer.pk).exists()
print("Django", django.__version__, "on several shards")
