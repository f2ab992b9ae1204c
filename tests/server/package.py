"""Three commands give a site with a database and HTTPS, whose data outlives the package."""

import contextlib
import json
import os
import subprocess

from machines import HOST_ADDRESS, check, run, wait_for

CURL = ["curl", "-fsS", "--max-time", "60", "--noproxy", "*"]
NOTE = "from the package"


@contextlib.contextmanager
def certificate_authority(server):
    """Runs Pebble, which resolves names through the node and validates them over port 80."""
    key, certificate = server.folder / "ca.key", server.folder / "ca.pem"
    # Created on the server, so that the certificate is already valid by its slower clock.
    server.run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble"
        f" -addext subjectAltName=IP:{HOST_ADDRESS} -addext basicConstraints=critical,CA:FALSE"
        " -keyout ca.key -out ca.pem"
    )
    for file in key, certificate:
        file.write_text(server.run(f"cat {file.name}"))
    config = server.folder / "pebble.json"
    config.write_text(json.dumps({"pebble": {
        "listenAddress": f"{HOST_ADDRESS}:14000", "managementListenAddress": f"{HOST_ADDRESS}:15000",
        "certificate": str(certificate), "privateKey": str(key), "httpPort": 80, "tlsPort": 443,
    }}))
    command = ["pebble", "-config", config, "-dnsserver", f"{server.public}:53"]
    env = {"PATH": os.environ["PATH"], "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0"}
    root = server.folder / "root.pem"
    download = [*CURL, "--cacert", certificate, "-o", root, f"https://{HOST_ADDRESS}:15000/roots/0"]
    with subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL) as pebble:
        try:
            wait_for("the CA starts", lambda: run(*download))
            yield root
        finally:
            pebble.terminate()


def test(site):
    server = site.server

    def request(path, *options):
        trust = ["--cacert", root, "--resolve", f"notes.test:443:{server.public}"]
        return run(*CURL, *trust, f"https://notes.test{path}", *options)

    def wait_for_note(event):
        wait_for(f"the site has its data after {event}", lambda: NOTE in request("/notes"))

    with certificate_authority(server) as root:
        server.run(
            f"rung-setup --public {server.public} --email me@example.org"
            f" --authority https://{HOST_ADDRESS}:14000/dir --ca ca.pem"
        )
        server.run("ctl deploy /usr/share/rung/examples/notes-python")
        wait_for("the example has a certificate from the CA", lambda: request("/up"))
    request("/notes", "-H", "Content-Type: application/json", "-d", json.dumps({"text": NOTE}))
    rows = server.run("ctl db shell notes -- -Atc 'SELECT * FROM notes'")
    check("the note is in the database", NOTE in rows, rows)
    server.run("ls /usr/share/man/{man1/ctl-db.1,man8/rungd.8,man8/rung-setup.8}.gz")
    server.run("ls /usr/share/bash-completion/completions/ctl")

    server.run("dpkg --remove rung")
    left = server.run("ps -C rungd,postgres,python3 -o args= || true")
    check("the removal stops all processes", not left, left)
    server.run("dpkg --install /srv/rung.deb")
    wait_for_note("a removal")
    server.run("dpkg --purge rung; dpkg --install /srv/rung.deb; rung-setup")
    wait_for_note("a purge")
    server.run("ctl app rm notes --with-data")
