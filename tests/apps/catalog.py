"""The apps in `sources`: how each runs alone, and what a visitor can do with it."""

import shlex
from pathlib import Path
from typing import NamedTuple

DOMAIN, PORT = "seeds.test", 8080
ORIGIN = f"http://{DOMAIN}:{PORT}"
NGINX_PHP = shlex.quote(str(Path(__file__).resolve().with_name("nginx-php.sh")))


class App(NamedTuple):
    name: str
    start: str
    # Methods of `visits.Visitors`.
    visits: str = ""
    # Actions in browser.cjs.
    actions: str = ""
    build: str = "true"
    # The first page is the one that the browser opens.
    pages: tuple[str, ...] = ("/", "/greeting", "/missing")
    # Matches the random parts of responses, and those that differ between builds of one source.
    random: str = r"(?!)"
    uploads: str = ""
    has_maintenance_mode: bool = False
    # Whether a visitor's state lives in one instance.
    is_stateful: bool = False
    debian_packages: tuple[str, ...] = ()


APPS = [
    App(
        "astro", "node dist/server/entry.mjs", "login", "chunk form", build="npm run build",
        uploads="node_modules/.astro/sessions",
    ),
    App(
        "django", "gunicorn seeds.wsgi --bind $HOST:$PORT", "login guarded_file", "chunk form",
        build="python manage.py collectstatic --noinput",
        pages=("/", "/greeting", "/missing", "/static/home.js", "/static/missing.js"),
        random=r'(?<=value=")\w{64}',
    ),
    App("express-session", "node server.js", "login guarded_file upload", uploads="uploads", is_stateful=True),
    App(
        "express-vite", "node server.js", actions="chunk", build="vite build",
        pages=("/", "/greeting", "/missing", "/assets/missing.js"),
    ),
    App(
        "fastapi", "uvicorn main:app --host $HOST --port $PORT", "token preflight stream",
        pages=("/greeting", "/greeting/", "/", "/openapi.json"),
    ),
    App(
        "flask", "gunicorn app:app --bind $HOST:$PORT", "login guarded_file upload",
        uploads="uploads", has_maintenance_mode=True,
    ),
    App(
        "laravel", NGINX_PHP, "login", uploads="storage/framework/sessions",
        # Laravel derives a cookie's age from its expiry, so it can be a second shorter.
        random=r'(?<=value=")\w{40}|(?<=Max-Age=)(7199|7200)',
        debian_packages=("nginx", "php-fpm", "php-laravel-framework", "php-pgsql"),
    ),
    App(
        "next", "next start --hostname $HOST --port $PORT", "login guarded_file revalidation", "chunk form",
        build="npm run build",
        # The IDs of the build and of server actions, and the names of the chunks that contain them.
        random=r'(?<=\\"b\\":\\")[\w-]+|<!--[\w-]{21}-->|[0-9a-f]{32,42}|(?<=chunks/)[\w.~-]+',
    ),
    App(
        "php", NGINX_PHP, "login upload",
        uploads="public/uploads", is_stateful=True, debian_packages=("nginx", "php-fpm"),
    ),
    App(
        "rails", "bin/rails server --binding $HOST --port $PORT --pid $HOME/pid", "login guarded_file", "chunk form",
        build="bin/rails assets:precompile",
        random=r'(?<=value=")[\w-]{86}',
        debian_packages=("puma", "ruby-bundler", "ruby-railties", "ruby-sprockets-rails"),
    ),
    App("react-router", "react-router-serve ./build/server/index.js", "login", "chunk form", build="npm run build"),
    App("socketio", "node server.js", actions="socketio", pages=("/socket.io/socket.io.min.js",), is_stateful=True),
    App(
        "streamlit", "streamlit run app.py --server.address $HOST --server.port $PORT --server.headless true",
        actions="streamlit", pages=("/", "/_stcore/health"), is_stateful=True,
    ),
    App(
        "sveltekit", f"env ORIGIN={ORIGIN} node build", "login", "chunk form", build="vite build",
        # The time of the build, and the hashes that depend on it.
        random=r"\b\d{13}\b|__sveltekit_\w+|[\w-]{8}(?=\.js)",
    ),
    App("ws", "node server.js", actions="websocket", pages=("/chat",)),
]
