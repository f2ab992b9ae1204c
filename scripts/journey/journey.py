"""The story of journey.sh: a cluster that grows and is hurt while it is visited."""

import argparse
import json
import os
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import textwrap
import time
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

import shop
import visitors
from experience import Experience, measure
from journey_page import write_page
from photographer import Photographer
from visitors import SITE, Names, Visit, Visitors

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
MANIFEST = """name = "photos"
domain = "photos.test"

[web]
command = "./photos"
instances = 1
health = "/up"

[db]
replicas = 0

[queue]
replicas = 0

[files]

[cache]

[cdn]

[worker.thumbnails]
command = "./photos worker"
instances = 0
"""


def say(text: str) -> None:
    print(text, flush=True)


@dataclass
class Rung:
    """A step of the story, as the page shows it."""

    title: str
    began: float
    commands: list[str]
    took: float = 0.0
    experiences: dict[str, Experience] = field(default_factory=dict)
    # Of all nodes, per request of the steady visitors.
    cpu_ms: float = 0.0


class Cluster:
    """Nodes on loopback addresses of their own."""

    def __init__(self, binaries: str, folder: str) -> None:
        self.binaries, self.folder = os.path.abspath(binaries), folder
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self.dcs: dict[str, str] = {}
        self.asked = "n1"
        self.options: list[str] = []
        self.commands: list[str] = []

    def address(self, node: str) -> str:
        return f"127.0.0.{60 + int(node[1:])}"

    def data(self, node: str) -> str:
        return os.path.join(self.folder, node)

    def start(self, node: str, dc: str) -> None:
        command = [os.path.join(self.binaries, "rungd"), "--data", self.data(node), "--name", node, "--dc", dc]
        command += ["--bind", self.address(node), "--simulate-links", *self.options]
        if self.nodes:
            token = os.path.join(self.folder, "token")
            command += ["--join", f"{self.address('n1')}:7400", "--token-file", token]
        with open(os.path.join(self.folder, f"{node}.log"), "wb") as log:
            self.nodes[node] = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        self.dcs[node] = dc

    def join(self, dc: str, *nodes: str) -> None:
        self.commands.append(f"rungd --join ...   # {' '.join(nodes)} in {dc}")
        for node in nodes:
            self.start(node, dc)
        for node in nodes:
            self.until(f"{node} is alive", lambda node=node: self.state(node) == "alive")

    def state(self, node: str) -> str:
        found = [it["state"] for it in self.status()["nodes"] if it["name"] == node]
        return found[0] if found else ""

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [os.path.join(self.binaries, "ctl"), "--data", self.data(self.asked), *words]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def status(self) -> dict[str, Any]:
        asked = self.run("status", "-o", "json")
        return dict(json.loads(asked.stdout)) if asked.returncode == 0 else {"nodes": [], "db": []}

    def ctl(self, line: str) -> str:
        """A command of the story."""
        say(f"  $ ctl {line}")
        self.commands.append(f"ctl {line}")
        done = self.run(*line.split())
        if done.returncode != 0:
            raise SystemExit(f"journey: ctl {line}\n{done.stdout}{done.stderr}")
        return done.stdout

    def until(self, what: str, ask: Any, patience: float = 120) -> None:
        end = time.monotonic() + patience
        while not ask():
            if time.monotonic() > end:
                raise SystemExit(f"journey: gave up after {patience} s waiting until {what}")
            time.sleep(0.3)

    def cpu_seconds(self) -> float:
        # Linux encodes the clock of clock_getcpuclockid(3) like this.
        return sum(time.clock_gettime(~node.pid << 3 | 2) for node in self.nodes.values())

    def is_at_home(self) -> bool:
        """Whether the database's primary and a healthy instance are at the app's live home."""
        status = self.status()
        app = next((it for it in status.get("apps", []) if it["name"] == "photos"), {})
        nodes = [node for node in self.nodes if self.dcs[node] == app.get("home")]
        has_primary = any(it["database"] == "photos" and it["primary"] in nodes for it in status["db"])
        return has_primary and any(it["node"] in nodes and it["state"] == "healthy" for it in app["web"]["instances"])

    def can_lose(self, what: str) -> bool:
        return self.run("can-lose", what).returncode == 0

    def kill(self, dc: str) -> None:
        lost = [node for node, its in self.dcs.items() if its == dc]
        say(f"  $ kill -9 {' '.join(lost)}")
        self.commands.append(f"kill -9 {' '.join(lost)}")
        for node in lost:
            os.killpg(self.nodes[node].pid, signal.SIGKILL)
            self.nodes.pop(node).wait()
        self.asked = next(iter(self.nodes))

    def end(self) -> None:
        for process in self.nodes.values():
            process.terminate()
        for process in self.nodes.values():
            process.wait()


def longest_pause(visits: list[Visit], since: float, writes: bool) -> float:
    """Between two good answers to anybody."""
    answered = sorted(it.at + it.took for it in visits if it.writes == writes and not it.problem)
    return max((after - before for before, after in pairwise([since, *answered])), default=0.0)


class Journey:
    """The steps and what visitors met meanwhile."""

    def __init__(self, cluster: Cluster, rest: float, apart: int) -> None:
        self.cluster, self.rest, self.apart = cluster, rest, apart
        self.names = Names([cluster.address("n1")])
        self.visitors = Visitors(self.names)
        self.photographer = Photographer(self.names)
        self.rungs: list[Rung] = []
        self.begun = time.monotonic()

    def step(self, title: str, climb: Any) -> None:
        say(f"\n{len(self.rungs) + 1}. {title}")
        self.cluster.commands = []
        rung = Rung(title, time.monotonic(), self.cluster.commands)
        self.rungs.append(rung)
        climb()
        rung.took = time.monotonic() - rung.began
        if not self.visitors.threads:
            self.visitors.start()
            self.photographer.start()
        if self.apart > 10 and "west" in self.cluster.dcs.values():
            self.cluster.until("the app is at its home", self.cluster.is_at_home)
        cpu, requests = self.cluster.cpu_seconds(), len(self.visitors.visits)
        time.sleep(self.rest)
        rung.cpu_ms = (self.cluster.cpu_seconds() - cpu) * 1000 / max(len(self.visitors.visits) - requests, 1)
        self.report(rung.began)
        for visitor, dc in [("near", "east"), ("far", "west")]:
            rung.experiences[visitor] = self.visit_from(dc)
            say(f"  {visitor} visitor ({dc}): {rung.experiences[visitor]}")
        say(f"  {rung.cpu_ms:.1f} ms of CPU time per request")

    def visit_from(self, dc: str) -> Experience:
        """The visitor uses the load balancer of its region, or else crosses the distance to another."""
        nodes = self.cluster.status()["nodes"]
        balancers = {it["dc"]: it["name"] for it in nodes if "lb" in it["roles"] and it["name"] in self.cluster.nodes}
        entrance = next(it for it in [dc, "east", *balancers] if it in balancers)
        address, distance_ms = self.cluster.address(balancers[entrance]), 0 if entrance == dc else self.apart
        return measure(self.names, address, distance_ms, int(5 * self.rest))

    def report(self, since: float) -> None:
        seen = [visit for visit in self.visitors.visits if visit.at >= since]
        failed = [visit for visit in seen if visit.problem]
        slowest = max((visit.took for visit in seen), default=0.0)
        rows = len(self.visitors.written)
        say(f"  {len(seen)} requests, {len(failed)} failed, slowest {slowest * 1000:.0f} ms; {rows} rows written")
        pauses = [longest_pause(seen, since, writes) * 1000 for writes in (False, True)]
        say(f"  longest time without an answer: to readers {pauses[0]:.0f} ms, to writers {pauses[1]:.0f} ms")
        for visit in failed[:3]:
            say(f"    {visit.problem}")

    def one_node(self) -> None:
        cluster = self.cluster
        cluster.commands.append("rungd --data n1")
        cluster.start("n1", "east")
        cluster.until("n1 answers", lambda: cluster.run("status").returncode == 0)
        token = cluster.run("token", "create", "--uses", "20", "--ttl", "1h").stdout
        with open(os.path.join(cluster.folder, "token"), "w", encoding="utf-8") as file:
            file.write(token)
        app = os.path.join(cluster.folder, "photos")
        os.mkdir(app)
        shutil.copy(os.path.join(cluster.binaries, "photos"), app)
        with open(os.path.join(app, "rung.toml"), "w", encoding="utf-8") as file:
            file.write(MANIFEST)
        say("  $ ctl deploy photos")
        cluster.commands.append("ctl deploy photos")
        done = cluster.run("deploy", app)
        if done.returncode != 0:
            raise SystemExit(f"journey: the example was not deployed\n{done.stdout}{done.stderr}")
        cluster.until("the site answers", lambda: not self.visitors.ask("GET", "/up"))

    def database_moves(self) -> None:
        self.cluster.join("east", "n2")
        self.cluster.ctl("move db n2 --from n1")

    def web_servers(self) -> None:
        self.cluster.join("east", "n3", "n4")
        self.names.servers += [self.cluster.address("n3"), self.cluster.address("n4")]
        self.cluster.ctl("scale lb 2")
        self.cluster.ctl("scale web 4")

    def replicas(self) -> None:
        self.cluster.ctl("scale replicas 2")
        replica = next(it for it in self.cluster.status()["db"] if it["database"] == "photos")["replicas"][0]
        self.cluster.until("the replica has everything", lambda: self.can_promote(replica["node"]))
        self.cluster.ctl(f"promote {replica['node']}")

    def can_promote(self, node: str) -> bool:
        return self.cluster.run("promote", node, "--dry-run").returncode in (0, 3)

    def by_load(self) -> None:
        self.cluster.ctl("scale web 2..6")
        self.cluster.ctl("scale workers 0..4")

    def caches(self) -> None:
        self.cluster.ctl("scale cache 2")
        self.cluster.ctl("scale cdn 2")
        self.visitors.pictures = list(self.photographer.pictures())
        self.cluster.until("a picture was given out without the app", self.has_saved)

    def has_saved(self) -> bool:
        top = self.cluster.run("cdn", "top", "-o", "json").stdout
        return any(int(asset["saved"]) > 0 for asset in json.loads(top or '{"assets": []}')["assets"])

    def deploy_shop(self, cart_status: int) -> subprocess.CompletedProcess[str]:
        folder = Path(self.cluster.folder, "shop")
        shop.write(folder, cart_status)
        say("  $ ctl deploy shop")
        self.cluster.commands.append("ctl deploy shop")
        return self.cluster.run("deploy", str(folder))

    def crowd(self) -> None:
        done, seconds = self.deploy_shop(200), 15
        if done.returncode != 0:
            raise SystemExit(f"journey: the shop was not deployed\n{done.stdout}{done.stderr}")
        with shop.shoppers(self.names, "/", 4 * shop.CAPACITY) as statuses:
            time.sleep(seconds)
            served = statuses[200]
        say(f"  {4 * shop.CAPACITY} visitors a second for {seconds} s: {served} of a possible "
            f"{shop.CAPACITY * seconds} pages were served meanwhile, and {statuses[503]} visitors got 503")
        say(textwrap.indent(self.cluster.ctl("top --routes --app shop").rstrip(), "  "))
        instances = json.loads(self.cluster.run("app", "show", "shop", "-o", "json").stdout)["web"]["instances"]
        if not statuses[503] or served < shop.CAPACITY * seconds / 2 or any(it["restarts"] for it in instances):
            raise SystemExit(f"journey: the shop did not withstand the crowd: {dict(statuses)}, {instances}")

    def bad_release(self) -> None:
        with shop.shoppers(self.names, "/cart", 20) as statuses:
            self.cluster.until("the shop has visitors", lambda: statuses[200] >= 40)
            done = self.deploy_shop(500)
        say(textwrap.indent(done.stderr[done.stderr.find("error:"):].rstrip(), "  "))
        say(f"  {statuses[500]} of {statuses.total()} requests to the shop failed")
        if "fails more requests" not in done.stderr or shop.get(self.names, "/cart") != 200:
            raise SystemExit("journey: the bad release was not rolled back")
        self.cluster.ctl("app rm shop")

    def https(self) -> None:
        folder = self.cluster.folder
        certificate, key = (os.path.join(folder, name) for name in ("site.pem", "site.key"))
        new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
        new += ["-days", "2", "-subj", f"/CN={SITE}", "-addext", f"subjectAltName=DNS:{SITE}"]
        subprocess.run([*new, "-out", certificate, "-keyout", key], check=True, capture_output=True)
        say("  $ ctl cert add site.pem site.key")
        self.cluster.commands.append("ctl cert add site.pem site.key")
        done = self.cluster.run("cert", "add", certificate, key)
        if done.returncode != 0:
            raise SystemExit(f"journey: the certificate was not taken\n{done.stdout}{done.stderr}")
        trusts = ssl.create_default_context(cafile=certificate)
        self.cluster.until("every balancer shows it", lambda: self.is_shown(trusts))
        self.names.trusts = trusts

    def is_shown(self, trusts: ssl.SSLContext) -> bool:
        names = Names(self.names.servers)
        names.trusts = trusts
        try:
            for place in names.look_up():
                names.connect(place).close()
        except OSError:
            return False
        return True

    def data_centers(self) -> None:
        self.cluster.join("west", "n5", "n6")
        self.cluster.join("north", "n7")
        self.names.servers += [self.cluster.address("n5"), self.cluster.address("n6")]
        for one, other in [("east", "west"), ("east", "north"), ("west", "north")] if self.apart else []:
            self.cluster.ctl(f"chaos link {one} {other} --delay {self.apart // 2}ms --for 10m")
        self.cluster.ctl("scale queue 3")
        say("  $ ctl can-lose east")
        self.cluster.commands.append("ctl can-lose east")
        self.cluster.until("east can be lost", lambda: self.cluster.can_lose("east"))

    def planned_failover(self) -> None:
        self.cluster.ctl("failover west")
        self.cluster.ctl("dc undrain west")
        self.cluster.until("east can be lost", lambda: self.cluster.can_lose("east"))

    def loss(self) -> None:
        self.photographer.unknown_statuses.add(502)
        self.cluster.kill("east")
        self.cluster.until("a row is written again", self.is_written, 30)
        say(textwrap.indent(self.cluster.ctl("files du photos").rstrip(), "  "))

    def is_written(self) -> bool:
        began = self.rungs[-1].began
        return any(it.writes and not it.problem and it.at > began for it in self.visitors.visits)


STORY = [
    ("One node does everything", Journey.one_node),
    ("The database moves to a server of its own", Journey.database_moves),
    ("More web servers, behind two load balancers", Journey.web_servers),
    ("Replicas, and another primary", Journey.replicas),
    ("The number of processes follows the load", Journey.by_load),
    ("A cache and a CDN take work off it", Journey.caches),
    ("A second app meets four times the visitors that it can serve", Journey.crowd),
    ("Its next release is broken, and is rolled back", Journey.bad_release),
    ("Everybody comes over HTTPS", Journey.https),
    ("Three data centers", Journey.data_centers),
    ("One is emptied and comes back", Journey.planned_failover),
    ("Another one is lost", Journey.loss),
]


def main() -> None:
    parser = argparse.ArgumentParser(prog="journey.sh")
    parser.add_argument("--rung", required=True, help=argparse.SUPPRESS)
    parser.add_argument("--short", action="store_true", help="rest for a second after each step, half the visitors, and longer timeouts")
    parser.add_argument("--apart", type=int, default=80, metavar="MS", help="round trip between data centers")
    parser.add_argument("--page", default="journey.html", help="where the page is written")
    parser.add_argument("--picture", default="", help="where a picture of it is written, if anywhere")
    options = parser.parse_args()
    folder = tempfile.mkdtemp(prefix="rung-journey-")
    cluster = Cluster(options.rung, folder)
    journey = Journey(cluster, 1 if options.short else 5, options.apart)
    if options.short:
        journey.visitors.readers //= 2
        # Fewer heartbeats and longer leases, so that seven debug builds fit on two slow cores.
        cluster.options = ["--round-trip", "400ms"]
        visitors.ANSWER, visitors.PATIENCE = 3 * visitors.ANSWER, 3 * visitors.PATIENCE
    sound = False
    try:
        for title, climb in STORY:
            journey.step(title, lambda climb=climb: climb(journey))
        journey.visitors.stop()
        journey.photographer.stop()
        missing = journey.visitors.missing()
        photos = journey.photographer
        jobs_lost = photos.lost()
        unreadable = photos.unreadable()
        failed = [visit for visit in journey.visitors.visits if visit.problem]
        write_page(options.page, journey.rungs, journey.visitors, len(missing), options.picture)
        say(f"\n{photos.uploaded} photos uploaded, {len(photos.refused)} refused, {photos.unknown} of unknown "
            f"outcome; at the end {unreadable} missing from the bucket, {jobs_lost} without a thumbnail")
        say(f"{len(journey.visitors.visits)} requests, {len(failed)} failed; "
            f"{len(journey.visitors.written)} rows written, {len(missing)} lost; "
            f"{time.monotonic() - journey.begun:.0f} s. The page: {options.page}")
        sound = not missing and not failed and not jobs_lost and not unreadable and not photos.refused
        sound &= not any(it.failed or it.stale for rung in journey.rungs for it in rung.experiences.values())
    finally:
        cluster.end()
        if sound:
            shutil.rmtree(folder)
        else:
            say(f"the logs of the nodes are in {folder}")
    sys.exit(0 if sound else 1)


if __name__ == "__main__":
    main()
