"""A browser that reaches the instances in all data centers."""

import itertools

from wagtail_editor import Browser


class RotatingBrowser(Browser):
    """Sends each request to the next load balancer, because each prefers its own data center."""

    def __init__(self, addresses: list[str]) -> None:
        self.addresses = itertools.cycle(addresses)
        self.cookies = {}

    @property
    def address(self) -> str:
        return next(self.addresses)
