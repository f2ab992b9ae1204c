from django.contrib.auth.models import Group, User
from django.http import HttpResponse
from django.urls import path


def hire(request, name):
    staff, _ = Group.objects.get_or_create(name="staff")
    User.objects.create(username=name).groups.add(staff)
    users = User.objects.filter(groups__name="staff").order_by("id")
    return HttpResponse(" ".join(user.username for user in users))


urlpatterns = [
    path("", lambda request: HttpResponse("ok")),
    path("hire/<name>", hire),
]
