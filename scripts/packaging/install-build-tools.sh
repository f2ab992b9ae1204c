#!/bin/sh
# Installs what builds need to download language runtimes, and what containers need. A failure is
# only a warning, and the package only recommends these, so that a server without a package mirror
# can still run Rung.

can_build() {
    command -v micromamba || python3 -I -c 'import ensurepip, venv' || return
    ! command -v apt-get || [ -s /etc/ssl/certs/ca-certificates.crt ]
} >/dev/null 2>&1

can_run_containers() {
    command -v ip && command -v nft
} >/dev/null 2>&1

install_packages() { # the names for apt, and those for dnf
    echo "installing $1 ..." >&2
    # shellcheck disable=SC2086
    if command -v apt-get; then
        timeout 60 apt-get update -qq
        set -- install -qq --no-install-recommends --no-remove -o DPkg::Lock::Timeout=300 \
            -o Acquire::Retries=1 $1
        DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get "$@"
    elif command -v dnf; then
        dnf install --quiet --assumeyes $2
    fi
} </dev/null >/dev/null

if [ "$(id -u)" = 0 ]; then
    can_build || install_packages 'python3-venv ca-certificates' python3
    can_run_containers || install_packages 'iproute2 nftables' 'iproute nftables'
    can_run_containers || echo "warning: $(uname -n) cannot run containers; install iproute2 and nftables" >&2
fi
can_build || echo "warning: builds on $(uname -n) cannot download language runtimes;" \
    "install python3-venv or micromamba, and ca-certificates" >&2
