#!/bin/sh
# Installs what builds need to download language runtimes. A failure is only a warning, and the
# package only recommends these, so that a server without a package mirror can still run Rung.

is_ready() {
    command -v micromamba || python3 -I -c 'import ensurepip, venv' || return
    ! command -v apt-get || [ -s /etc/ssl/certs/ca-certificates.crt ]
} >/dev/null 2>&1

install_packages() {
    echo "installing Python, with which builds download language runtimes ..." >&2
    if command -v apt-get; then
        timeout 60 apt-get update -qq
        set -- install -qq --no-install-recommends --no-remove -o DPkg::Lock::Timeout=300 \
            -o Acquire::Retries=1 python3-venv ca-certificates
        DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get "$@"
    elif command -v dnf; then
        dnf install --quiet --assumeyes python3
    fi
} </dev/null >/dev/null

is_ready && exit
[ "$(id -u)" != 0 ] || install_packages
is_ready || echo "warning: builds on $(uname -n) cannot download language runtimes;" \
    "install python3-venv or micromamba, and ca-certificates" >&2
