import os

from django.http import HttpResponse, JsonResponse
from django.shortcuts import redirect, render
from django.urls import path
from django.views.decorators.cache import cache_control


def home(request):
    return render(request, "home.html", {"seed": request.POST.get("seed")})


def login(request):
    if request.method != "POST":
        return render(request, "login.html")
    request.session["name"] = request.POST["name"]
    response = redirect("/members")
    response.set_signed_cookie("downloads", "allowed")
    return response


def members(request):
    name = request.session.get("name")
    return JsonResponse({"member": name}) if name else redirect("/login")


@cache_control(public=True, max_age=3600)
def harvest(request):
    return HttpResponse("The harvest of edition-1", content_type="text/plain")


def report(request):
    # Unlike a session, this guard adds no `Vary: Cookie`.
    return harvest(request) if request.get_signed_cookie("downloads", None) else redirect("/login")


urlpatterns = [
    path("", home),
    path("greeting", lambda request: HttpResponse(os.environ.get("GREETING", "hello"))),
    path("login", login),
    path("members", members),
    path("members/report.txt", report),
]
