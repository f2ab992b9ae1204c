"""Customers' domains get certificates from Pebble, through a resolver of the test's own."""

# test: slice; traffic::customer_domains

import os
import unittest

from harness import BIN, CtlError, cluster, wait_for
from internet import add, internet, isolate, listed


class Domains(unittest.TestCase):
    def test_each_domain_gets_its_certificate_once_it_points_here(self):
        outside, rung = self.enterContext(internet()), self.enterContext(cluster(BIN))
        outside.serve(rung, "customer.test")
        outside.point("elsewhere.test", "192.0.2.1")
        node, healthy = rung.nodes[0], [f"c{number}.customer.test" for number in range(300)]
        add(rung, [*(f"a{number}.silent.test" for number in range(20)), "a.elsewhere.test", "a.late.test", *healthy])
        for domain in healthy:
            wait_for(domain, lambda it=domain: outside.serves(node, it), 300)
        wait_for("the reason", lambda: "does not respond" in str(listed(rung)["a0.silent.test"]))
        self.assertIn("other addresses", str(listed(rung)["a.elsewhere.test"]))
        self.assertIn("no address", rung.ctl("domain", "ls", "desk", "-o", "wide"))

        outside.point("late.test", node.address)
        wait_for("the late domain", lambda: outside.serves(node, "a.late.test"), 400)
        rung.ctl("deploy", str(rung.folder / "desk"))
        joined = rung.add_node()
        rung.ctl("scale", "lb", "2")
        wait_for("the new node", lambda: all(outside.serves(joined, it) for it in healthy))
        rung.ctl("domain", "rm", "desk", "C0.customer.test.")
        wait_for("the removal", lambda: not outside.serves(joined, healthy[0]))
        node.stop()
        node.start()
        wait_for("the restarted node", lambda: all(outside.serves(node, it) for it in healthy[1:]))

        for domains, message in [(["desk.customer.test"], "belongs to"), (["*.a.test"], "wildcards"), (healthy * 4, "at most 1000")]:
            with self.assertRaisesRegex(CtlError, message):
                rung.ctl("domain", "add", "desk", *domains)


if __name__ == "__main__":
    if os.geteuid() != 0:
        print("SKIPPED domains: network namespaces need root")
    else:
        isolate()
        unittest.main()
