"""Clicks through pretix: an admin opens a shop, and a customer orders a ticket.

The Celery worker fills the cart, places the order and sends the confirmation, which this script
receives as the app's mail server.

Usage: pretix_shop.py WORD EMAIL PASSWORD SMTP_ADDRESS ADDRESS..., with a word that no shop has yet
"""

import itertools
import json
import queue
import re
import socketserver
import sys
import threading
import time
from html import unescape

from rotating_browser import RotatingBrowser
from wagtail_editor import SITE, Browser

TIMEOUT_SECONDS = 120
MESSAGES: queue.Queue[str] = queue.Queue()


class MailHandler(socketserver.StreamRequestHandler):
    """Accepts every SMTP command, and puts the messages into MESSAGES."""

    def handle(self) -> None:
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            if line.upper().startswith(b"DATA"):
                self.wfile.write(b"354 continue\r\n")
                lines = itertools.takewhile(lambda text: text != b".\r\n", self.rfile)
                MESSAGES.put(b"".join(lines).decode())
            self.wfile.write(b"250 ok\r\n")


def start_mail_server(address: str) -> None:
    """Serves until this process exits."""
    host, port = address.split(":")
    socketserver.TCPServer.allow_reuse_address = True
    server = socketserver.TCPServer((host, int(port)), MailHandler)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def find(pattern: str, page: str) -> str:
    """The last group of a match that must exist."""
    match = re.search(pattern, page)
    assert match, f"no {pattern} in: {' '.join(re.sub('<[^>]*>', ' ', page).split())[:4000]}"
    return match[match.lastindex or 0]


def hidden_fields(page: str) -> dict[str, str]:
    """The CSRF token and the state of a form with several steps."""
    inputs = re.findall(r'<input type="hidden" name="([^"]+)" value="([^"]*)"', page)
    return {name: unescape(value) for name, value in inputs}


def run_job(browser: Browser, path: str, form: dict[str, str]) -> str:
    """Submits a form that starts a Celery job, and polls for the result as pretix's script does."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    state = json.loads(browser.ask(path, form | {"ajax": "1"}))
    status_path = state["check_url"]
    while not state["ready"]:
        assert time.monotonic() < deadline, f"no worker finished the job of {path}: {state}"
        time.sleep(0.2)
        state = json.loads(browser.ask(status_path))
    assert state["success"], f"{path}: {state}"
    return browser.ask(state["redirect"].removeprefix(f"http://{SITE}"))


def open_shop(admin: Browser, word: str) -> None:
    """Creates an organizer, and an event with a free ticket."""
    admin.send("/control/sudo/", {})
    admin.send("/control/organizers/add", {"name": word, "slug": word})
    organizers = json.loads(admin.ask(f"/control/organizers/select2?query={word}"))["results"]
    foundation = {"foundation-organizer": organizers[0]["id"], "foundation-locales": "en"}
    page = admin.send("/control/events/add", foundation)
    basics = {
        "basics-name_0": f"A fair of {word}",
        "basics-slug": "fair",
        "basics-currency": "EUR",
        "basics-date_from_0": "2099-06-01",
        "basics-date_from_1": "10:00",
        "basics-timezone": "UTC",
        "basics-locale": "en",
        "basics-no_taxes": "on",
    }
    page = admin.ask("/control/events/add", hidden_fields(page) | basics)
    # This step exists only if there is an earlier event.
    if "copy-copy_from_event" in page:
        admin.ask("/control/events/add", hidden_fields(page))
    event = f"/control/event/{word}/fair"
    setup = {
        "form-TOTAL_FORMS": "1",
        "form-INITIAL_FORMS": "0",
        "form-0-name_0": "Day pass",
        "form-0-default_price": "0",
        "form-0-quota": "10",
        "payment_banktransfer_bank_details_type": "sepa",
    }
    find("changes have been saved", admin.send(f"{event}/quickstart/", setup))
    find("Your shop is live now", admin.send(f"{event}/live/", {"live": "true"}))


def order_ticket(customer: Browser, word: str) -> str:
    """The code of the new order."""
    shop = f"/{word}/fair"
    page = customer.ask(f"{shop}/")
    style = find(r'href="(/static/CACHE/css/[^"]+)"', page)
    assert "{" in customer.ask(style), f"{style} is not a style sheet"
    item = find(r'name="(item_\d+)"', page)
    run_job(customer, f"{shop}/cart/add", hidden_fields(page) | {item: "1"})
    page = customer.send(f"{shop}/checkout/questions/", {"email": f"{word}@{SITE}"})
    find("Review order", page)
    page = run_job(customer, f"{shop}/checkout/confirm/", hidden_fields(page))
    return find(rf"{shop}/order/(\w+)/", page)


def export_orders(admin: Browser, word: str) -> str:
    """The worker writes the export into the shared directory, and a web instance sends it."""
    export = f"/control/event/{word}/fair/orders/export"
    form = hidden_fields(admin.ask(f"{export}/?identifier=json")) | {"exporter": "json"}
    return run_job(admin, f"{export}/do", form)


def main() -> None:
    """An admin, a customer, and the admin again."""
    word, email, password, smtp_address, *addresses = sys.argv[1:]
    start_mail_server(smtp_address)
    admin, customer = RotatingBrowser(addresses), RotatingBrowser(addresses)
    default_admin = {"email": "admin@localhost", "password": "admin"}
    find("credentials is not known", admin.send("/control/login", default_admin))
    find("Dashboard", admin.send("/control/login", {"email": email, "password": password}))
    open_shop(admin, word)
    code = order_ticket(customer, word)
    find(rf"Subject: .*{code}", MESSAGES.get(timeout=TIMEOUT_SECONDS))
    find(f"{word}@{SITE}", admin.ask(f"/control/event/{word}/fair/orders/{code}/"))
    assert json.loads(export_orders(admin, word))["event"]["orders"][0]["code"] == code
    print(f"pretix has the order {code} for {word}")


if __name__ == "__main__":
    main()
