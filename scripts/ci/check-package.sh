#!/usr/bin/env bash
# Installs the Debian package in a fresh Debian container with systemd, and checks that three
# commands give a site with a database and HTTPS. Then upgrades, removes and purges the package.
#
#   sudo scripts/ci/check-package.sh FILE.deb
#
# Needs mmdebstrap, systemd-container, pebble, openssl and curl. The container has no network
# once its packages are downloaded, and its CA is a local Pebble. DEBIAN_SUITE and DEBIAN_MIRROR
# select the distribution. DEBIAN_TARBALL reuses a root that mmdebstrap has built with systemd.
set -euo pipefail

data=/var/lib/rung/data
address=192.0.2.1
work='' nspawn='' init='' pebble='' cgroups=()

step() { printf '\n== %s (after %s s)\n' "$1" "$SECONDS"; }
die() { printf 'check-package: %s\n' "$*" >&2; exit 1; }
in_network() { nsenter --target "$init" --net "$@"; }
inside() {
    nsenter --target "$init" --all env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root \
        DEBIAN_FRONTEND=noninteractive "$@"
}
main_pid() { inside systemctl show -p MainPID --value rungd.service; }

wait_for() { # WHAT COMMAND...
    local what=$1 end=$((SECONDS + 90))
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { "$@" || die "timed out waiting for $what"; }
        sleep 0.3
    done
}

clean_up() {
    local status=$? cgroup
    set +e
    if [ "$status" != 0 ] && [ -n "$nspawn" ]; then
        tail -n 10 "$work/console.log"
        [ -z "$init" ] || inside journalctl --unit rungd.service --lines 30 --no-pager
    fi
    [ -z "$pebble" ] || kill "$pebble"
    [ -z "$init" ] || kill -KILL "$init"
    [ -z "$nspawn" ] || { [ -n "$init" ] || kill "$nspawn"; wait "$nspawn"; }
    for cgroup in "${cgroups[@]}"; do find "$cgroup" -depth -type d -delete; done
    rm -rf --one-file-system "$work"
}

# Without systemd on the host, nothing else gives the container a control group of its own.
create_cgroups() {
    local mount
    [ ! -d /run/systemd/system ] || return 0
    for mount in /sys/fs/cgroup{,/systemd,/unified}; do
        [ -e "$mount/cgroup.procs" ] || continue
        mkdir "$mount/rung-check-$$"
        cgroups+=("$mount/rung-check-$$")
    done
}

container() { # OPTIONS...; replaces the calling subshell
    local cgroup options=(--quiet --register=no --link-journal=no --directory "$work/root" --machine "rung-check-$$")
    for cgroup in "${cgroups[@]}"; do echo "$BASHPID" >"$cgroup/cgroup.procs"; done
    [ -d /run/systemd/system ] || exec unshare --mount sh -c \
        'mkdir -p /run/systemd/nspawn && mount -t tmpfs tmpfs /run/systemd/nspawn && exec "$@"' sh \
        systemd-nspawn --keep-unit "${options[@]}" "$@"
    exec systemd-nspawn "${options[@]}" "$@"
}

create_root() { # PACKAGE
    work=$(mktemp -d -p /var/tmp)
    trap clean_up EXIT
    mkdir "$work/root"
    if [ -n "${DEBIAN_TARBALL:-}" ]; then
        tar -C "$work/root" -xf "$DEBIAN_TARBALL"
    else
        unshare --mount mmdebstrap --quiet --variant=apt --include=systemd-sysv,dbus \
            "${DEBIAN_SUITE:-bookworm}" "$work/root" "${DEBIAN_MIRROR:-http://deb.debian.org/debian}"
    fi
    cp "$1" "$work/root/srv/rung.deb"
    echo force-unsafe-io >"$work/root/etc/dpkg/dpkg.cfg.d/unsafe-io"
    create_cgroups
    (container --pipe --resolv-conf=replace-host sh -c \
        'apt-get -qq update && apt-get -qq install --download-only /srv/rung.deb') </dev/null
}

find_init() { init=$(pgrep --parent "$nspawn" --exact systemd); }
has_booted() { [[ $(inside systemctl is-system-running) =~ running|degraded ]]; }

boot() {
    container --boot --private-network --console=read-only </dev/null >"$work/console.log" 2>&1 &
    nspawn=$!
    wait_for "the container to start" find_init
    wait_for "systemd to boot" has_booted
    in_network ip address add "$address/32" dev lo
}

# Pebble resolves names through the node's DNS server and validates them over port 80.
start_ca() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=pebble \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE \
        -keyout "$work/ca.key" -out "$work/root/srv/ca.pem" 2>/dev/null
    cat >"$work/pebble.json" <<JSON
{"pebble": {"listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000",
  "certificate": "$work/root/srv/ca.pem", "privateKey": "$work/ca.key", "httpPort": 80, "tlsPort": 443}}
JSON
    PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 nsenter --target "$init" --net \
        pebble -config "$work/pebble.json" -dnsserver "$address:53" >"$work/pebble.log" 2>&1 &
    pebble=$!
    wait_for Pebble in_network curl -fsS --noproxy '*' --cacert "$work/root/srv/ca.pem" \
        -o "$work/issuer.pem" https://127.0.0.1:15000/roots/0
}

site() { # PATH CURL_OPTIONS...
    in_network curl -fsS -m 20 --noproxy '*' --cacert "$work/issuer.pem" \
        --resolve "notes.test:443:$address" "https://notes.test$1" "${@:2}"
}
has_note() { [[ $(site /notes) == *'from the package'* ]]; }

check_three_commands() {
    inside apt-get install -qq /srv/rung.deb >/dev/null
    [ "$(main_pid)" = 0 ] || die "the installation started a node"
    inside rung-setup --public "$address" \
        --email me@example.org --authority https://127.0.0.1:14000/dir --ca /srv/ca.pem
    inside ctl --data "$data" deploy /usr/share/rung/examples/notes-python

    wait_for "a certificate from the CA" site /up
    site /notes -H 'Content-Type: application/json' -d '{"text": "from the package"}'
    inside ctl --data "$data" db shell notes -- -Atc 'SELECT * FROM notes' | grep 'from the package' ||
        die "the note is not in the database"
    inside systemctl is-enabled rungd.service
    inside ls /usr/share/man/{man1/ctl-db.1,man8/rungd.8,man8/rung-setup.8}.gz /usr/share/bash-completion/completions/ctl
}

check_upgrade() {
    local before
    before=$(main_pid)
    inside dpkg --install /srv/rung.deb
    [ "$(main_pid)" != "$before" ] || die "the upgrade did not restart the node"
    wait_for "the note after an upgrade" has_note
}

check_removal() {
    inside dpkg --remove rung
    [ "$(main_pid)" = 0 ] || die "the node still runs after the removal"
    inside dpkg --install /srv/rung.deb
    wait_for "the note after a removal" has_note
    inside dpkg --purge rung
    inside dpkg --install /srv/rung.deb
    inside rung-setup
    wait_for "the note after a purge" has_note
}

main() {
    local tool
    [ -f "${1:-}" ] || die "usage: scripts/ci/check-package.sh FILE.deb"
    [ "$(id -u)" = 0 ] || die "run this script as root"
    for tool in mmdebstrap systemd-nspawn pebble openssl curl ip pgrep; do
        command -v "$tool" >/dev/null ||
            die "$tool is missing; run: apt-get install mmdebstrap systemd-container pebble openssl curl iproute2 procps"
    done
    step "create and boot a Debian root"
    create_root "$1"
    boot
    start_ca
    step "install, set up and deploy"
    check_three_commands
    step "upgrade"
    check_upgrade
    step "remove, purge and reinstall"
    check_removal
    step "passed"
}

[ "${BASH_SOURCE[0]}" != "$0" ] || main "$@"
