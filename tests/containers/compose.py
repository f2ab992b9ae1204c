"""A Compose project runs as written, survives the loss of its database's node, and rolls back."""

import json
import os
import shutil
import signal
from pathlib import Path

import pika
from harness import CtlError, cluster, wait_for
from support import build, expect, get, root, run, write

COMPOSE = """
x-login: &login { PGHOST: db, PGUSER: owner, PGDATABASE: orders, REDISCLI_AUTH: "${JOBS_PASSWORD}" }
services:
  proxy:
    image: proxy
    ports: ["80:80", "8081:81", "127.0.0.1:82:82"]
    volumes: ["assets:/assets:ro", "./nginx.conf:/etc/nginx.conf:ro"]
    networks: [front]
    depends_on: [web]
  web:
    image: web
    command: sh -c 'echo "$$VERSION" >/assets/version; exec httpd -f -p 8000 -h /www'
    environment: { <<: *login, VERSION: "${VERSION}" }
    user: app
    init: true
    read_only: true
    cap_drop: [ALL]
    secrets: [password]
    volumes: ["assets:/assets"]
    networks: [front, default]
    depends_on: { migrate: { condition: service_completed_successfully } }
  worker: { image: worker, command: sh /work, environment: *login, secrets: [password], restart: always }
  migrate:
    image: worker
    command: sh -c 'sleep 2; sql "CREATE TABLE IF NOT EXISTS orders (id int PRIMARY KEY, done bool)"'
    environment: *login
    secrets: [password]
    depends_on: { db: { condition: service_healthy } }
  db:
    image: postgres
    environment: { POSTGRES_USER: owner, POSTGRES_DB: orders, POSTGRES_PASSWORD_FILE: /run/secrets/password }
    secrets: [password]
    ports: ["5432:5432"]
  jobs: { image: redis, command: "redis-server --requirepass ${JOBS_PASSWORD}" }
  broker: { image: rabbitmq }
  memory: { image: memcached }
secrets: { password: { file: password.txt } }
volumes: { assets: }
networks: { front: }
"""
NOTES = """
services:
  web:
    image: web
    command: httpd -f -p 8000 -h /www
    user: app
    ports: [8000]
    env_file: [{ path: .env, required: false }]
    environment: { KEY: "${KEY:-default}", VERSION: %s }
    volumes: ["./add:/www/cgi-bin/add:ro", %s]
volumes: { %s }
"""
NGINX = """
daemon off; user app; pid /tmp/pid; events {}
http {
    access_log off; resolver 127.0.0.11;
    server { listen 80; location / { proxy_pass http://web:8000; } location /assets/ { root /; } }
    server { listen 81; location / { set $name web; proxy_pass http://$name:8000/cgi-bin/count; } }
}
"""
SQL = '#!/bin/sh\nPGPASSWORD=$(cat /run/secrets/password) exec psql -XAtqc "$1"'
CGI = "#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'\n"
ORDER = """
sql "INSERT INTO orders VALUES ($QUERY_STRING) ON CONFLICT DO NOTHING" &&
    redis-cli -e -h jobs sadd jobs "$QUERY_STRING" >/dev/null && echo stored
"""
WORK = """
echo working
while sleep 1; do
    sql "UPDATE orders SET done = true WHERE done IS NULL AND id = ANY('{$(redis-cli -3 -h jobs -d , smembers jobs)}')"
done
"""
PUBLISH = """
import pika, sys
channel = pika.BlockingConnection(pika.URLParameters(sys.argv[1])).channel()
channel.queue_declare("mail")
channel.basic_publish("", "mail", b"delivered")
print(next(channel.consume("mail"))[2].decode())
"""


def create_project():
    clients = run("ls /usr/lib/postgresql/*/bin/psql | head -1"), "/usr/bin/redis-cli"
    web, worker = root("web", *clients), root("worker", *clients, "/usr/bin/python3")
    shutil.copytree(Path(pika.__file__).parent, worker / "pika")
    files = {
        web / "bin/sql": SQL, web / "www/cgi-bin/order": CGI + ORDER, web / "assets/logo": "logo",
        web / "www/cgi-bin/count": CGI + 'sql "SELECT count(done) FROM orders"',
        worker / "bin/sql": SQL, worker / "work": WORK, worker / "publish.py": PUBLISH,
        root("proxy", "/usr/sbin/nginx") / "var/lib/nginx/keep": "",
        "shop/compose.yaml": COMPOSE, "shop/nginx.conf": NGINX, "shop/password.txt": "made-up-1\n",
        "shop/.env": "JOBS_PASSWORD=made-up-2\nVERSION=1\n",
    }
    for path, text in files.items():
        write(path, text)
        Path(path).chmod(0o755)
    build("web", "COPY --chown=app root/assets /assets\nRUN chown app /assets")
    build("worker")
    build("proxy", 'CMD ["nginx", "-e", "stderr", "-c", "/etc/nginx.conf"]')


def refusal(rung, *arguments):
    try:
        output = rung.ctl(*arguments)
    except CtlError as error:
        return str(error).split(": ", 1)[1]
    raise AssertionError(f"{arguments} succeeded: {output}")


def instances(rung):
    [app] = rung.status()["apps"]
    groups = {"proxy": app["web"]} | {it["name"]: it for it in app["workers"]}
    return {name: [(it["id"], it["node"], it["pid"]) for it in group["instances"]] for name, group in groups.items()}


def check_services(rung):
    expect([get(rung, "shop.test", path) for path in ("/", "/assets/logo", "/assets/version")], ["hello", "logo", "1"])
    expect(get(rung, "proxy-81.shop.test"), "0")
    for service, script, output in [
        ("worker", "python3 /publish.py amqp://broker", "delivered"),
        ("worker", r"printf 'set a 0 0 1\r\nb\r\nquit\r\n' | nc memory 11211", "STORED"),
        ("worker", "wget -qO- http://web:8000/", "hello"),
        ("web", "env | grep -cE '_URL|^PORT|RUNG_SERVICE' || true", "0"),
    ]:
        expect(rung.ctl("run", f"shop/{service}", "--", "sh", "-c", script).strip(), output)
    for service, script, error in [
        ("worker", "python3 /publish.py amqp://guest:wrong@broker", "Authentication"),
        ("worker", "PGPASSWORD=wrong psql -c ''", "authentication failed"),
        ("worker", "redis-cli -e -h jobs -a wrong ping", "WRONGPASS"),
        ("proxy", "nc db 5432", "bad address"),
        ("proxy", "touch /assets/new", "Read-only"),
        ("web", "touch /tmp/new", "Read-only"),
    ]:
        assert error in (found := refusal(rung, "run", f"shop/{service}", "--", "sh", "-c", script)), found
    assert "working" in rung.ctl("logs", "shop/worker") and "working" not in rung.ctl("logs", "shop/web")
    rung.ctl("scale", "shop/worker", "2")
    assert "has a volume" in refusal(rung, "scale", "shop/web", "2")
    expect(run(f"grep -rl made-up- shop/rung.toml {rung.nodes[0].data}/bundles || true"), "")


def check_releases(rung):
    first = instances(rung)
    write("shop/.env", "JOBS_PASSWORD=made-up-2\nVERSION=2\n")
    rung.ctl("deploy", "shop")
    expect(get(rung, "shop.test", "/assets/version"), "2")
    rung.ctl("rollback", "shop")
    expect(get(rung, "shop.test", "/assets/version"), "1")
    expect([name for name, it in instances(rung).items() if it != first[name]], ["web"])

    second = instances(rung)
    write("shop/compose.yaml", COMPOSE.replace("sleep 2;", "exit 7;"))
    assert "shop/migrate" in (found := refusal(rung, "deploy", "shop")), found
    expect(instances(rung), second)

    write("shop/compose.yaml", COMPOSE.replace("  worker: {", "  # worker: {"))
    rung.ctl("deploy", "shop")
    assert "worker" not in instances(rung)
    rung.ctl("rollback", "shop")
    [worker] = [it for it in rung.status()["apps"][0]["workers"] if it["name"] == "worker"]
    expect([it["state"] for it in worker["instances"]], ["healthy"])

    write("shop/compose.yaml", COMPOSE)
    write("web/root/www/index.html", "newer")
    build("web")
    rung.ctl("deploy", "shop")
    expect(get(rung, "shop.test"), "newer")
    assert "--accept-data-loss" in refusal(rung, "rollback", "shop")

    manifest = Path("shop/rung.toml").read_text().replace('[redis]\nservice = "jobs"', "")
    write("shop/other.toml", manifest.replace("[compose]", '[compose]\ncontainers = ["jobs"]'))
    run("buildah tag proxy redis")
    assert "has the cluster's [redis]" in (found := refusal(rung, "deploy", "shop/other.toml")), found


def check_guard(rung):
    def declare(mounts, volumes="", version=1):
        write("notes/compose.yaml", NOTES % (version, mounts, volumes))

    write("notes/.env", "KEY=live\n")
    write("notes/staging.env", "KEY=trial\n")
    write("notes/state.json", "{}")
    write("notes/add", CGI + 'printf %s "$QUERY_STRING" >>/assets/notes.db; cat /assets/logo /assets/notes.db')
    Path("notes/add").chmod(0o755)
    declare("./state.json:/state.json")
    assert "notes.test makes port 8000 of web public" in rung.ctl("init", "notes")
    assert "add :ro" in (found := refusal(rung, "deploy", "notes")), found
    declare("")
    rung.ctl("deploy", "notes")
    expect(get(rung, "notes.test", "/cgi-bin/add?1"), "logo1")
    declare("", version=2)
    assert "/assets/notes.db" in (found := refusal(rung, "deploy", "notes")), found
    for key, page in ("files", "logo12"), ("renamed", "logo122"):
        declare(f"{key}:/assets", f"{key}: {{ name: uploads }}")
        rung.ctl("deploy", "notes")
        expect(get(rung, "notes.test", "/cgi-bin/add?2"), page)

    staging = "--as", "staging", "--domain", "staging.test", "--env-file", "notes/staging.env"
    assert "both read .env" in (found := refusal(rung, "deploy", "notes", *staging)), found
    Path("notes/.env").unlink()
    declare("./data:/assets")
    found = refusal(rung, "deploy", "notes")
    assert "would find /paths/data" in found and "had KEY" in found, found
    found = refusal(rung, "deploy", "notes", "--accept-missing-secrets")
    assert "would find /paths/data" in found and "had KEY" not in found, found
    rung.ctl("deploy", "notes", "--accept-data-loss")
    rung.ctl("app", "rm", "notes", "--with-data")


def check_mounted_file(rung):
    """As with Docker, a service finds its changes to a mounted file after any restart."""
    write("notes/site.conf", "shipped")
    append = '[ "$QUERY_STRING" = clear ] && : >/site.conf || printf %s "$QUERY_STRING" >>/site.conf'
    write("notes/add", CGI + append + "; cat /site.conf")
    project = NOTES.replace("user: app", "user: root") % (1, "./site.conf:/site.conf", "")
    write("notes/compose.yaml", project)
    rung.ctl("deploy", "notes")

    def healthy(field):
        [app] = [it for it in rung.status()["apps"] if it["name"] == "notes"]
        return next((it[field] for it in app["web"]["instances"] if it["state"] == "healthy"), None)

    def restart():
        os.kill(pid := healthy("pid"), signal.SIGKILL)
        wait_for("the restart", lambda: healthy("pid") not in (pid, None))

    expect(get(rung, "notes.test", "/cgi-bin/add?1"), "shipped1")
    restart()
    # The second start has written nothing.
    restart()
    expect(get(rung, "notes.test", "/cgi-bin/add?2"), "shipped12")
    write("notes/site.conf", "newer")
    assert "/site.conf" in (found := refusal(rung, "deploy", "notes")), found
    rung.ctl("deploy", "notes", "--accept-data-loss")
    expect(get(rung, "notes.test", "/cgi-bin/add?3"), "newer3")
    get(rung, "notes.test", "/cgi-bin/add?clear")
    restart()
    expect(get(rung, "notes.test", "/cgi-bin/add?4"), "4")

    # What a service writes before it is healthy is kept, also by a new image, and stops no deploy.
    write("notes/site.conf", "starts:")
    server = "httpd -f -p 8000 -h /www"
    project = project.replace(server, f"sh -c 'printf x >>/site.conf; exec {server}'")
    write("notes/compose.yaml", project)
    rung.ctl("deploy", "notes", "--accept-data-loss")
    restart()
    expect(get(rung, "notes.test", "/cgi-bin/add"), "starts:xx")
    node = healthy("node")
    root("plain")
    build("plain")
    write("notes/compose.yaml", project.replace("image: web", "image: plain"))
    rung.ctl("deploy", "notes")
    print("the new image runs on", healthy("node"), "after", node)
    expect(get(rung, "notes.test", "/cgi-bin/add"), "starts:xxx" if healthy("node") == node else "starts:x")
    rung.ctl("app", "rm", "notes", "--with-data")


def check_failover(rung):
    def order(numbers):
        for number in numbers:
            wait_for(f"order {number}", lambda it=number: get(rung, "shop.test", f"/cgi-bin/order?{it}") == "stored")

    [(_, with_volume, _)] = instances(rung)["web"]
    victim = next(node for node in rung.nodes[1:] if node.name != with_volume)
    wait_for("the promotion", lambda: rung.ctl("promote", victim.name) is not None)
    wait_for("complete replicas", lambda: json.loads(rung.ctl("can-lose", victim.name, "-o", "json")))
    order(range(10))
    victim.kill()
    order(range(10, 15))
    wait_for("every order to be done", lambda: get(rung, "proxy-81.shop.test") == "15")


def test(binaries):
    create_project()
    with cluster(binaries, nodes=3) as rung:
        rung.ctl("init", "shop")
        rung.ctl("deploy", "shop")
        try:
            for check in check_services, check_guard, check_mounted_file, check_releases, check_failover:
                print(check.__name__, flush=True)
                check(rung)
        except BaseException:
            print(rung.ctl("logs", "shop"), rung.ctl("status"))
            raise
