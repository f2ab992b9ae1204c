#!/usr/bin/env bash
# Installs what scripts/test.sh needs and is missing: Debian packages (as root), and clients and
# linters from PyPI and npm, which go to target/test-clients.
#
#   scripts/ci/install-test-tools.sh [compiler]      with `compiler`, only what the build needs
set -euo pipefail
cd "$(dirname "$0")/../.."

die() { printf 'test: %s\n' "$*" >&2; exit 1; }
have() { command -v "$1" >/dev/null 2>&1; }
# For tools that apps run: their users cannot reach a home directory.
shared() { PATH=/usr/local/bin:/usr/bin have "$1"; }

install_packages() {
    [ $# -gt 0 ] || return 0
    have apt-get || die "missing: $*; install them with your package manager"
    [ "$(id -u)" = 0 ] || die "missing: $*; run: sudo apt-get install $*"
    DEBIAN_FRONTEND=noninteractive apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "$@"
}

disable_service() {
    if [ -d /run/systemd/system ]; then
        systemctl disable --now "$1"
    elif service "$1" status >/dev/null 2>&1; then
        service "$1" stop
    fi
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
    local service missing=()
    have curl || missing+=(curl)
    have dig || missing+=(bind9-dnsutils)
    have setpriv || missing+=(util-linux)
    have buildah || missing+=(buildah)
    have openssl || missing+=(openssl)
    have shellcheck || missing+=(shellcheck)
    # Debian's /usr/bin/psql and pgbench are there before the programs are.
    psql --version >/dev/null 2>&1 || missing+=(postgresql-client)
    # With the server, whose answers are compared with.
    pgbench --version >/dev/null 2>&1 || missing+=(postgresql)
    # Their replies are compared with those of the cache.
    have redis-server || missing+=(redis-server)
    have memcached || missing+=(memcached)
    # Counts the instructions of Redis commands.
    have valgrind || missing+=(valgrind)
    # Its responses are compared with those of the queues.
    [ -x /usr/lib/rabbitmq/bin/rabbitmq-server ] || missing+=(rabbitmq-server)
    # For the data of earlier releases.
    have xz || missing+=(xz-utils)
    have jq || missing+=(jq)
    have zstd || missing+=(zstd)
    # Containers are compared with Podman's.
    { have podman && have runc && [ -x /usr/lib/podman/netavark ]; } || missing+=(podman runc netavark)
    # For the containers of 0.5.0.
    have pasta || missing+=(passt)
    have busybox || missing+=(busybox-static)
    # An S3 client, and the reference implementation of the backups' encryption.
    have rclone || missing+=(rclone)
    have age || missing+=(age)
    shared node || missing+=(nodejs)
    shared npm || missing+=(npm)
    [ "$(node -p 'parseInt(process.versions.node) >= 26' 2>/dev/null)" = true ] ||
        die "the clients need Node.js 26 or newer; install it in /usr/local, for example from nodejs.org"
    have javac || missing+=(default-jdk-headless)
    [ -e /usr/share/java/postgresql.jar ] || missing+=(libpostgresql-jdbc-java)
    ruby -e 'require "active_record"; require "pg"' 2>/dev/null ||
        missing+=(ruby-activerecord ruby-pg)
    compgen -G '/usr/sbin/php-fpm*' >/dev/null || missing+=(php-fpm)
    [ -x /usr/sbin/apache2 ] || missing+=(apache2-bin)
    # For builds from source.
    shared bundle || missing+=(ruby-bundler)
    shared composer || missing+=(composer)
    shared go || missing+=(golang-go)
    # An outer proxy and a resolver.
    have nginx || [ -x /usr/sbin/nginx ] || missing+=(nginx)
    have unbound || [ -x /usr/sbin/unbound ] || missing+=(unbound)
    # An authority that gives certificates.
    have pebble || missing+=(pebble)
    have haproxy || [ -x /usr/sbin/haproxy ] || missing+=(haproxy)
    # For the example in Python, which Rung starts as another user.
    /usr/bin/python3 -c 'import psycopg' 2>/dev/null || missing+=(python3-psycopg)
    # Debian's python3 comes without.
    /usr/bin/python3 -c 'import venv, ensurepip' 2>/dev/null || missing+=(python3-venv)
    # For cutting networks. Without root those tests are skipped.
    if [ "$(id -u)" = 0 ]; then
        have ip || missing+=(iproute2)
        have nft || missing+=(nftables)
        have iptables || missing+=(iptables)
        if [ -n "${RUNG_TEST_LONG:-}" ]; then
            have keepalived || missing+=(keepalived)
        fi
    fi
    install_packages "${missing[@]}"
    # The services that these packages have just started would hold ports 5672, 80, 53 and 11211.
    for service in rabbitmq-server nginx unbound memcached haproxy; do
        [[ " ${missing[*]} " != *" $service "* ]] || disable_service "$service"
    done
    install_extensions
    # For the dashboard. Chromium's recommended packages are a desktop's.
    [ -x /usr/bin/chromium ] || install_packages --no-install-recommends chromium fonts-dejavu-core
    # For tests/apps.
    have chromium-headless-shell || install_packages --no-install-recommends chromium-headless-shell
}

# Clients and an application that are not Debian's, once for each version asked for.
clients_dir=target/test-clients
python_clients=('psycopg[binary]==3.3.*' 'asyncpg==0.*' 'SQLAlchemy==2.*' 'Django==5.2.*' 'pika==1.3.*' 'celery==5.*' 'redis==7.*' 'pymemcache==4.*')
node_clients=('pg@8' 'sequelize@6' 'typeorm@1' 'amqplib@2' 'ioredis@6' 'redis@6' 'connect-redis@11')
# Decodes what nodes export with OTLP.
python_clients+=('opentelemetry-proto==1.*')
# S3 clients, and moto: an S3 server for backups. Its extra `server` would add all of AWS.
python_clients+=('boto3==1.*' 'django-storages==1.14.*' 'moto[s3]==5.*' 'flask==3.*' 'flask-cors==6.*')
# They must have one version, which registries do not publish at the same moment.
node_clients+=(@aws-sdk/{client-s3,lib-storage,s3-request-presigner}@3.1203.0)
# It drives Chromium.
node_clients+=('playwright-core@1.66')
linters=('ruff==0.17.*' 'mypy==2.5.*')
# The wheels of an application, which nodes build with Debian's Python.
site=('wagtail==7.0.*' 'gunicorn==23.*' 'psycopg[binary]==3.3.*' 'dj-database-url==3.*' 'django-storages[s3]==1.14.*')
install_clients() {
    local wanted="${python_clients[*]} ${node_clients[*]} wheels of ${site[*]} ${linters[*]}"
    if [ "$(cat "$clients_dir/installed" 2>/dev/null)" = "$wanted" ] &&
        "$clients_dir/python/bin/python" -c 'import psycopg, asyncpg, sqlalchemy, django, pika, celery, redis, pymemcache, boto3, storages, moto' 2>/dev/null; then
        printf '%s are there\n' "$wanted"
        return
    fi
    rm -rf "$clients_dir"
    mkdir -p "$clients_dir/node"
    python3 -m venv "$clients_dir/python" &&
        "$clients_dir/python/bin/pip" install --quiet --disable-pip-version-check \
            "${python_clients[@]}" "${linters[@]}" &&
        "$clients_dir/python/bin/pip" --python /usr/bin/python3 download --quiet --disable-pip-version-check \
            --only-binary :all: --dest "$clients_dir/wheels" "${site[@]}" &&
        "$clients_dir/python/bin/pip" --python /usr/bin/python3 install --quiet --disable-pip-version-check \
            --no-index --find-links "$clients_dir/wheels" --no-compile --target "$clients_dir/wagtail" "${site[@]}" &&
        npm install --silent --no-audit --no-fund --prefix "$clients_dir/node" "${node_clients[@]}" &&
        printf '%s\n' "$wanted" >"$clients_dir/installed"
}

# Arguments: FOLDER PACKAGE...
install_node_packages() {
    [ "$(cat "$1/installed" 2>/dev/null)" != "${*:2}" ] || return 0
    npm install --silent --no-audit --no-fund --prefix "$@"
    printf '%s\n' "${*:2}" >"$1/installed"
}

# For tests/backlogs and tests/worker_rollouts.py. Workers run them with Debian's Python.
install_job_libraries() {
    local folder=$clients_dir/jobs
    install_node_packages "$folder" bullmq@6 ioredis@6 pg-boss@12.45
    install_node_packages "$clients_dir/launchers" yarn@1 pnpm@10 cross-env@10
    [ "${RUNG_TEST_LONG:-}" != 1 ] || [ -d "$folder/python" ] ||
        "$clients_dir/python/bin/pip" --python /usr/bin/python3 install --quiet --disable-pip-version-check \
            --target "$folder/python" 'rq==3.*' 'celery==5.*' 'redis==8.*' 'procrastinate==3.*' 'psycopg[binary]==3.3.*'
}

# Only unpacked: installing the package would also install and start Apache.
install_mediawiki() {
    local extension missing=() scratch=$clients_dir/mediawiki-packages source
    for extension in pgsql intl mbstring xml; do
        php -r "exit(extension_loaded('$extension') ? 0 : 1);" || missing+=("php-$extension")
    done
    install_packages "${missing[@]}"
    [ ! -d "$clients_dir/mediawiki" ] || return 0
    rm -rf "$scratch"
    mkdir -p "$scratch"
    [ "$(id -u)" != 0 ] || apt-get update -qq
    (cd "$scratch" && apt-get download -qq mediawiki mediawiki-classes)
    find "$scratch" -maxdepth 1 -name '*.deb' -exec dpkg-deb --extract {} "$scratch/root" ';'
    # Restore the upstream layout, which the package replaces with links into /var/lib.
    source=$scratch/root/usr/share/mediawiki
    find "$source" -maxdepth 1 -type l -delete
    mv "$source/extensions-core" "$source/extensions"
    mv "$scratch/root/var/lib/mediawiki/images" "$source"
    mv "$source" "$clients_dir/mediawiki"
    rm -rf "$scratch"
}

# Only unpacked: installing the packages would enable their services on this machine.
# tests/containers/hosts.py mounts the files in its own namespaces.
install_firewalls() {
    local folder=$clients_dir/firewalls libraries=(dbus-daemon python3-firewall python3-nftables)
    [ "$(id -u)" = 0 ] || return 0
    dpkg -s "${libraries[@]}" &>/dev/null || install_packages --no-install-recommends "${libraries[@]}"
    [ ! -d "$folder" ] || return 0
    rm -rf "$folder.new"
    mkdir -p "$folder.new"
    apt-get update -qq
    (cd "$folder.new" && apt-get download -qq firewalld ufw)
    find "$folder.new" -maxdepth 1 -name '*.deb' -exec dpkg-deb --extract {} "$folder.new" ';' -delete
    [ ! -d "$folder.new/lib" ] || cp -a "$folder.new/lib" "$folder.new/usr"
    cp "$folder.new"/usr/share/ufw/{ufw.conf,iptables/*.rules} "$folder.new/etc/ufw"
    mv "$folder.new" "$folder"
}

# Another major version, for the tests of upgrades and imports. In /usr/lib/postgresql, the nodes of
# all other tests would prefer it.
install_postgres_version() {
    [ ! -x "/opt/pg$1/bin/postgres" ] || return 0
    if have micromamba && [ -w /opt ]; then
        micromamba create --quiet --yes --prefix "/opt/pg$1" --channel conda-forge "postgresql=$1"
    else
        printf 'test: PostgreSQL is not installed in /opt/pg%s; that needs micromamba and root\n' "$1" >&2
    fi
}

# Two minor versions of PostgreSQL, unpacked into old/usr and new/usr. Debian offers two only between
# a security update and its next point release. Those of conda-forge do not run from a copy.
install_postgres_minors() {
    local folder=$clients_dir/postgres-minors major versions package
    [ ! -d "$folder" ] || return 0
    major=$(printf '%s\n' /usr/lib/postgresql/*/bin/postgres | cut -d / -f 5 | sort -n | tail -n 1)
    [ "$(id -u)" != 0 ] || apt-get update -qq
    mapfile -t versions < <(apt-cache madison "postgresql-$major" | awk '{ print $3 }' | sort -uV)
    { [ "${#versions[@]}" -gt 1 ] && [ "${versions[0]%%-*}" != "${versions[-1]%%-*}" ]; } || return 0
    rm -rf "$folder.new"
    mkdir -p "$folder.new"/{old,new}
    for package in "postgresql-$major" "postgresql-client-$major"; do
        (cd "$folder.new/old" && apt-get download -qq "$package=${versions[0]}")
        (cd "$folder.new/new" && apt-get download -qq "$package=${versions[-1]}")
    done
    find "$folder.new" -maxdepth 2 -name '*.deb' -execdir dpkg-deb --extract {} . ';' -delete
    mv "$folder.new" "$folder"
}

# Their dumps have newer formats than those of Debian's Redis.
install_redis_versions() {
    { have micromamba && [ -w /opt ]; } || return 0
    [ -d /opt/redis8 ] || micromamba create --quiet --yes --prefix /opt/redis8 --channel conda-forge redis-server=8
    [ -d /opt/valkey9 ] || micromamba create --quiet --yes --prefix /opt/valkey9 --channel conda-forge valkey-server=9
}

install_compiler() {
    have cc || install_packages gcc
    have python3 || install_packages python3
    have cargo || die "cargo is not installed; install Rust 1.100 or newer, for example with rustup"
    cargo fmt --version >/dev/null 2>&1 || die "rustfmt is missing: rustup component add rustfmt"
    cargo clippy --version >/dev/null 2>&1 || die "clippy is missing: rustup component add clippy"
}

if [ "${1:-}" = compiler ]; then
    install_compiler
else
    install_tools
    install_clients
    install_job_libraries
    install_firewalls
    [ "${RUNG_TEST_LONG:-}" != 1 ] || install_mediawiki
    [ "${RUNG_TEST_LONG:-}" != 1 ] || install_redis_versions
    [ "${RUNG_TEST_LONG:-}" != 1 ] || install_postgres_version 17
    [ "${RUNG_TEST_LONG:-}" != 1 ] || install_postgres_version 18
    [ "${RUNG_TEST_LONG:-}" != 1 ] || install_postgres_minors
    [ "${RUNG_TEST_LONG:-}" != 1 ] || have sidekiq || install_packages ruby-sidekiq
    [ "${RUNG_TEST_LONG:-}" != 1 ] || /usr/bin/python3 -c 'import pika' 2>/dev/null || install_packages python3-pika
    frameworks=(ruby-rails ruby-sqlite3 php-laravel-framework)
    [ "${RUNG_TEST_LONG:-}" != 1 ] || dpkg -s "${frameworks[@]}" &>/dev/null ||
        install_packages "${frameworks[@]}"
fi
