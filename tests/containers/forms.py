"""Django's form in a container works over HTTPS after an upgrade under load, which leaves no old rule."""

import contextlib
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

from harness import ROOT, cluster, wait_for
from support import (
    NODE,
    OUTSIDE,
    build,
    deploy,
    doctor,
    expect,
    neighbor,
    network_settings,
    root,
    run,
    unpack,
    upgrade_command,
    write,
)

RELEASE = "5e5a74f"
SITE = """
from django import conf, http, urls
from django.core.wsgi import get_wsgi_application

conf.settings.configure(
    ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test", USE_I18N=False, USE_TZ=False,
    MIDDLEWARE=["django.middleware.csrf.CsrfViewMiddleware"],
)
urlpatterns = [urls.path("", lambda request: http.HttpResponse())]
application = get_wsgi_application()
"""
TOKEN = "7" * 32


def submit(rung):
    """The status from the first load balancer that responds."""
    for node in rung.nodes:
        command = f"""curl -sk --noproxy * -m 60 -o /dev/null -w %{{http_code}} --connect-to ::{node.address}:8443
            -H Origin:https://shop.test -b csrftoken={TOKEN} -d csrfmiddlewaretoken={TOKEN} https://shop.test/"""
        with contextlib.suppress(subprocess.CalledProcessError):
            return subprocess.check_output(command.split(), text=True)
    return None


def submit_until(stopped, rung):
    statuses = set()
    while not stopped.wait(0.1):
        statuses.add(submit(rung))
    return statuses


def check(upgrade):
    with cluster(unpack(RELEASE), nodes=3) as rung, ThreadPoolExecutor() as pool:
        deploy(rung, "shop", 'image.reference = "shop"\nweb.instances = 2\nweb.start_timeout = "120s"')
        wait_for("the form", lambda: submit(rung) == "200")
        stopped = threading.Event()
        load = pool.submit(submit_until, stopped, rung)
        try:
            rung.ctl(*upgrade)
        finally:
            stopped.set()
        expect(load.result(), {"200"})
        expect({submit(rung) for _ in range(10)}, {"200"})
        expect(doctor(rung, "containers"), [])
        rung.ctl("env", "set", "shop", "FORWARDED_ALLOW_IPS=127.0.0.1")
        wait_for("the app's own setting to apply", lambda: submit(rung) == "403")


def test(binaries):
    top = root("shop", "/usr/bin/python3")
    write(top / "www/shop.py", SITE)
    packages = "--exclude=contrib --exclude=*.[mp]o django asgiref sqlparse gunicorn packaging"
    run(f"tar -C {ROOT}/target/test-clients/wagtail -c {packages} | tar -C {top}/www -x")
    build("shop", 'WORKDIR /www\nEXPOSE 8000\nCMD ["python3", "-m", "gunicorn", "-b", "0.0.0.0:8000", "shop"]')
    upgrade = upgrade_command(binaries)
    run("sysctl net.ipv4.ip_forward=0")
    with neighbor("eth0", NODE, OUTSIDE):
        run(f"ip route add default via {OUTSIDE}; ip -6 route add default dev eth0")
        run("for it in iptables ip6tables; do $it -P INPUT ACCEPT; $it -P FORWARD DROP; $it -P OUTPUT ACCEPT; done")
        before = network_settings()
        check(upgrade)
        expect(network_settings(), before)
