#!/usr/bin/env bash
# Builds the disk image of a Debian server, with its kernel and an SSH key for root.
#
#   tests/server/build-image.sh DIR
#
# The release and the mirror are those of this machine, unless DEBIAN_SUITE and DEBIAN_MIRROR are
# set. The server has no package sources, name server or time server.
set -euo pipefail

out=${1:?usage: build-image.sh DIR}
root=$out/root
control=$(dirname "$0")/../../scripts/packaging/control.in
suite=${DEBIAN_SUITE:-$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)}
mirror=${DEBIAN_MIRROR:-$(apt-get indextargets --format "\$(REPO_URI)" 'Label: Debian' "Codename: $suite" | sed -n 1p)}

system=(linux-image-cloud-amd64 systemd-sysv systemd-resolved libpam-systemd dbus udev e2fsprogs
    openssh-server iproute2 procps ufw apparmor)
neighbors=(nginx-light postgresql redis-server)
clients=(python3-pika python3-redis)
# What apt would download with the package: the first alternative of each relation.
mapfile -t dependencies < <(sed -nE 's/^(Depends|Recommends)://p' "$control" | tr , '\n' | awk '!/@/ { print $1 }')

inside() {
    # shellcheck disable=SC2016
    unshare --mount sh -ec 'mount -t proc proc "$0/proc"; mount --rbind /dev "$0/dev"; exec chroot "$0" "$@"' \
        "$root" env DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 eatmydata "$@"
}

install_packages() {
    unshare --mount debootstrap --variant=minbase --include=eatmydata "$suite" "$root" "$mirror"
    # Keeps services from starting on this machine.
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$root/usr/sbin/policy-rc.d"
    cp /etc/hosts "$root/etc/hosts"
    inside apt-get update -qq
    inside apt-get install -qq --no-install-recommends "${system[@]}" "${neighbors[@]}" "${clients[@]}" "${dependencies[@]}"
    inside apt-get clean
    rm -rf "$root/usr/sbin/policy-rc.d" "$root"/var/lib/apt/lists/*
    : >"$root/etc/apt/sources.list"
}

configure() {
    local number
    inside systemctl disable nginx postgresql redis-server systemd-timesyncd apt-daily.timer apt-daily-upgrade.timer
    inside systemctl enable systemd-networkd systemd-resolved
    echo 'FallbackDNS=' >>"$root/etc/systemd/resolved.conf"
    printf '127.0.0.1 localhost\n::1 localhost\n' >"$root/etc/hosts"
    rm -f "$root/etc/hostname"
    : >"$root/etc/machine-id"
    echo '/dev/vda / ext4 errors=remount-ro 0 1' >"$root/etc/fstab"
    # The addresses of docs/how-to/set-up-servers.md.
    for number in 1 2 3; do
        cat >"$root/etc/systemd/network/s$number.network" <<UNIT
[Match]
MACAddress=52:54:00:00:00:0$number
[Network]
Address=10.0.0.$number/24
Address=203.0.113.$((number + 4))/24
IPv6AcceptRA=no
UNIT
    done
    [ -e "$out/key" ] || ssh-keygen -q -t ed25519 -N '' -C test -f "$out/key"
    install -D -m 600 "$out/key.pub" "$root/root/.ssh/authorized_keys"
}

mkdir -p "$out"
trap 'rm -rf --one-file-system "$root" "$out/partial.raw"' EXIT
install_packages
configure
cp "$root"/boot/vmlinuz-* "$out/kernel"
cp "$root"/boot/initrd.img-* "$out/initrd"
mke2fs -q -t ext4 -d "$root" "$out/partial.raw" 8G
mv "$out/partial.raw" "$out/base.raw"
