#!/usr/bin/env bash
# Checks everything: formatting, lints, unit, property and simulation tests, the
# examples, and clusters of real processes. Stops at the first failure.
#
#   scripts/test.sh              everything
#   scripts/test.sh clusters     only the multi-process tests
#   RUNG_ORACLE_SCALE=20         multiplies the size of the comparisons with other systems
#   RUNG_TEST_LOGS=DIR           keeps the logs of nodes whose test failed
set -euo pipefail
exec </dev/null
cd "$(dirname "$0")/.."

export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-auto}
export CARGO_TERM_PROGRESS_WHEN=never
export PYTHONDONTWRITEBYTECODE=1
unset RUNG_DATA RUNG_BIN RUNG_LOG
# A first build leaves out what makes later ones faster: it takes time and gigabytes.
[ -d target/debug ] || export CARGO_INCREMENTAL=0

only=${1:-}
started=$(date +%s)
summary=()

die() { printf 'test: %s\n' "$*" >&2; exit 1; }

# section TITLE COMMAND...: runs it, and says how long it took.
section() {
    local title=$1 begun took
    shift
    begun=$(date +%s)
    printf '\n== %s (after %s s)\n' "$title" "$((begun - started))"
    if ! "$@"; then
        printf '\n== %s FAILED after %s s\n' "$title" "$(($(date +%s) - begun))" >&2
        exit 1
    fi
    took=$(($(date +%s) - begun))
    summary+=("$(printf '%5s s  %s' "$took" "$title")")
}

have() { command -v "$1" >/dev/null 2>&1; }

install_packages() {
    [ $# -gt 0 ] || return 0
    have apt-get || die "missing: $*; install them with your package manager"
    [ "$(id -u)" = 0 ] || die "missing: $*; run: sudo apt-get install $*"
    DEBIAN_FRONTEND=noninteractive apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "$@"
}

# For the newest PostgreSQL, which nodes make databases with.
install_extensions() {
    local major module missing=()
    major=$(printf '%s\n' /usr/lib/postgresql/*/bin/postgres | cut -d / -f 5 | sort -n | tail -n 1)
    [ "$major" != '*' ] || die "there is no server in /usr/lib/postgresql; install postgresql"
    for module in pgextwlist postgis-3; do
        [ -e "/usr/lib/postgresql/$major/lib/$module.so" ] || missing+=("postgresql-$major-$module")
    done
    install_packages "${missing[@]}"
}

# The tools that the tests use as a user does, by the names of Debian's packages.
install_tools() {
    local missing=()
    have curl || missing+=(curl)
    have dig || missing+=(bind9-dnsutils)
    have python3 || missing+=(python3)
    have setpriv || missing+=(util-linux)
    have openssl || missing+=(openssl)
    have cc || missing+=(gcc)
    # Debian's /usr/bin/psql and pgbench are there before the programs are.
    psql --version >/dev/null 2>&1 || missing+=(postgresql-client)
    # With the server, whose answers are compared with.
    pgbench --version >/dev/null 2>&1 || missing+=(postgresql)
    # Its replies are compared with those of the cache.
    have redis-server || missing+=(redis-server)
    # Its responses are compared with those of the queues.
    [ -x /usr/lib/rabbitmq/bin/rabbitmq-server ] || missing+=(rabbitmq-server)
    # For the script that opens the data of a release.
    have jq || missing+=(jq)
    have zstd || missing+=(zstd)
    have node || missing+=(nodejs)
    have npm || missing+=(npm)
    have javac || missing+=(default-jdk-headless)
    [ -e /usr/share/java/postgresql.jar ] || missing+=(libpostgresql-jdbc-java)
    ruby -e 'require "active_record"; require "pg"' 2>/dev/null ||
        missing+=(ruby-activerecord ruby-pg)
    # An authority that gives certificates.
    have pebble || missing+=(pebble)
    # For the example in Python, which Rung starts as another user.
    /usr/bin/python3 -c 'import psycopg' 2>/dev/null || missing+=(python3-psycopg)
    # Debian's python3 comes without.
    python3 -c 'import venv, ensurepip' 2>/dev/null || missing+=(python3-venv)
    # For cutting networks. Without root those tests are skipped.
    if [ "$(id -u)" = 0 ]; then
        have ip || missing+=(iproute2)
        have nft || missing+=(nftables)
        have iptables || missing+=(iptables)
    fi
    install_packages "${missing[@]}"
    # The service that the package has just started would hold port 5672 on every address.
    if [[ " ${missing[*]} " = *" rabbitmq-server "* && -d /run/systemd/system ]]; then
        systemctl disable --now rabbitmq-server
    fi
    install_extensions
    have cargo || die "cargo is not installed; install Rust 1.91 or newer, for example with rustup"
    cargo fmt --version >/dev/null 2>&1 || die "rustfmt is missing: rustup component add rustfmt"
    cargo clippy --version >/dev/null 2>&1 || die "clippy is missing: rustup component add clippy"
    printf 'curl, dig, python3, setpriv, psql, pgbench, redis-server, node, javac, cargo fmt and cargo clippy are there\n'
}

# Clients and an application that are not Debian's, once for each version asked for.
clients_dir=target/test-clients
python_clients=('psycopg[binary]==3.3.*' 'asyncpg==0.*' 'SQLAlchemy==2.*' 'Django==5.2.*' 'pika==1.3.*' 'celery==5.*' 'redis==7.*' 'pymemcache==4.*')
node_clients=('pg@8' 'sequelize@6' 'typeorm@0.3' 'amqplib@2' 'ioredis@5' 'redis@5' 'connect-redis@9')
# An application for Debian's Python, which starts it on nodes.
site=('wagtail==7.*' 'gunicorn==23.*' 'psycopg[binary]==3.3.*')
install_clients() {
    local wanted="${python_clients[*]} ${node_clients[*]} ${site[*]}"
    if [ "$(cat "$clients_dir/installed" 2>/dev/null)" = "$wanted" ] &&
        "$clients_dir/python/bin/python" -c 'import psycopg, asyncpg, sqlalchemy, django, pika, celery, redis, pymemcache' 2>/dev/null; then
        printf '%s are there\n' "$wanted"
        return
    fi
    rm -rf "$clients_dir"
    mkdir -p "$clients_dir/node"
    python3 -m venv "$clients_dir/python" &&
        "$clients_dir/python/bin/pip" install --quiet --disable-pip-version-check "${python_clients[@]}" &&
        "$clients_dir/python/bin/pip" --python /usr/bin/python3 install --quiet --disable-pip-version-check \
            --only-binary :all: --target "$clients_dir/wagtail" "${site[@]}" &&
        npm install --silent --no-audit --no-fund --prefix "$clients_dir/node" "${node_clients[@]}" &&
        printf '%s\n' "$wanted" >"$clients_dir/installed"
}

# Each of these is for the whole workspace, so that all share one build: for fewer crates,
# cargo chooses other features of their dependencies, and compiles those once more.
build() { cargo build --workspace --bins --tests --quiet; }
unit_tests() { cargo test --workspace --quiet --no-fail-fast; }
# One cluster of five keeps a processor busy; the harness counts them itself, and
# many tests may wait for their turn. What failed comes last: logs may be cut.
cluster_tests() {
    local said=target/cluster-tests.log
    cargo test --workspace --test cluster -- --test-threads "$(($(nproc) + 1))" 2>&1 | tee "$said" && return
    printf '\n== why tests failed\n'
    grep -a -A 12 ' panicked at ' "$said" | cut -c 1-300 | head -n 100
    return 1
}
# Tests spend much of their time waiting, so clippy runs beside them on idle CPU time only. It has
# its own directory, because cargo locks the one that it builds in.
start_lints() {
    chrt --idle 0 cargo clippy --workspace --all-targets --quiet --target-dir target/lints \
        -- -D warnings >target/lints.log 2>&1 &
    lints=$!
    trap 'kill "$lints" 2>/dev/null || true' EXIT
}
finish_lints() {
    local status=0
    wait "$lints" || status=$?
    trap - EXIT
    cat target/lints.log
    return "$status"
}
journey() { RUNG_BIN=target/debug scripts/journey.sh --short --page target/journey.html; }
python_tests() {
    (cd examples/notes-python && "../../$clients_dir/python/bin/python" -m unittest -q test_app.py)
}

section "tools" install_tools
section "clients of databases, queues and caches" install_clients
if [ "$only" = clusters ]; then
    section "build" build
    section "clusters of real processes" cluster_tests
    section "the journey" journey
else
    [ -z "$only" ] || die "there is no part $only; see the head of this script"
    section "formatting" cargo fmt --all --check
    section "build" build
    start_lints
    section "unit, property and simulation tests" unit_tests
    section "the Python example" python_tests
    section "clusters of real processes" cluster_tests
    section "the journey" journey
    section "lints" finish_lints
fi

printf '\nAll passed in %s s:\n' "$(($(date +%s) - started))"
printf '%s\n' "${summary[@]}"
