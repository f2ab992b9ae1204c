#!/usr/bin/env bash
# Builds a Debian package, an archive for other Linux systems, and their checksums.
#
#   scripts/package.sh [--out DIR] [--fast] [--optimize]
#
# The files go to target/package unless --out is given. --fast compresses less. RUNG_BIN names
# a directory with rungd and ctl; without it, the script builds them with the `dist` profile.
# --optimize adds profile-guided optimization, as in releases; see packaging/optimize.sh.
# Without dpkg-dev, it builds only the archive.
set -euo pipefail
umask 022

root=$(cd "$(dirname "$0")/.." && pwd)
sources=$root/scripts/packaging
target=${CARGO_TARGET_DIR:-$root/target}
bin=${RUNG_BIN:-$target/dist}

say() { printf 'package: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

# The release number, plus the commit unless it is tagged as that release. Later commits sort higher.
package_version() {
    local release commit
    release=$("$bin/rungd" --version) || die "$bin/rungd does not run on this machine"
    release=${release##* }
    if ! git -C "$root" describe --tags --exact-match --match "v$release" >/dev/null 2>&1 &&
        commit=$(TZ=UTC git -C "$root" log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd.g%h 2>/dev/null); then
        release+=+$commit
    fi
    echo "${release/-/\~}"
}

# The files that both formats contain, laid out as under /usr.
stage_common() { # DIR
    local share=$1/share program
    mkdir -p "$1/bin" "$share"/{doc/rung,bash-completion/completions,fish/vendor_completions.d,zsh/site-functions}
    for program in rungd ctl; do
        strip --remove-section=.comment -o "$1/bin/$program" "$bin/$program"
        chmod 755 "$1/bin/$program"
    done
    "$bin/ctl" completions bash >"$share/bash-completion/completions/ctl"
    "$bin/ctl" completions fish >"$share/fish/vendor_completions.d/ctl.fish"
    "$bin/ctl" completions zsh >"$share/zsh/site-functions/_ctl"
    python3 "$sources/man_pages.py" "$share/man" "$version" 1:"$bin/ctl" 8:"$bin/rungd"
    gzip -9n <"$root/CHANGELOG.md" >"$share/doc/rung/changelog.gz"
    {
        echo 'Rung is available under the MIT license or the Apache License 2.0, at your option.'
        echo
        cat "$root/LICENSE-MIT" "$root/LICENSE-APACHE"
        printf '\nThe dashboard includes uPlot:\n\n'
        cat "$root/node/operations/dashboard/assets/vendor/uPlot.LICENSE"
        if ! python3 "$sources/licenses.py"; then
            [ -n "${RUNG_BIN:-}" ] || exit 1
            say "the licenses of the dependencies are missing, so do not publish this package"
        fi
    } >"$share/doc/rung/copyright"
    install -D -m 644 -t "$share/rung/examples/notes-python" "$root"/examples/notes-python/{README.md,app.py,rung.toml}
}

build_archive() { # COMMON
    local name
    name=rung-$version-linux-$(uname -m)
    cp -al "$1" "$work/$name"
    install -m 644 "$root/scripts/packaging/rungd.service.in" "$work/$name/share/rung/"
    tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -cf - "$name" |
        gzip -n "-$gzip_level" >"$work/out/$name.tar.gz"
}

# The service starts only for an existing node or through rung-setup. Otherwise it would create
# a cluster on a machine that was meant to join one.
packaged_unit() {
    sed -e '1d' \
        -e '/^Description=/a Documentation=man:rungd(8) man:rung-setup(8)' \
        -e '/^Wants=/a # Run rung-setup to create the node.\nAssertPathExists=|/var/lib/rung/data/node.json\nAssertPathExists=|/run/rung-setup.env' \
        -e '/^ExecStart=/i # Exists only while rung-setup runs. The node stores its options.\nEnvironmentFile=-/run/rung-setup.env' \
        -e "s|@DIR@/rungd|/usr/bin/rungd|; s|@DIR@|/var/lib/rung|; s|@ARGUMENTS@|\$RUNG_SETUP_OPTIONS|" \
        "$root/scripts/packaging/rungd.service.in"
}

library_dependencies() { # PROGRAM...
    mkdir -p "$work/debian"
    : >"$work/debian/control"
    (cd "$work" && dpkg-shlibdeps -O "$@") | sed -n 's/^shlibs:Depends=//p'
}

build_deb() { # COMMON
    local tree=$work/deb architecture libraries
    architecture=$(dpkg --print-architecture)
    mkdir -p "$tree"/{DEBIAN,lib/systemd/system,var/lib/rung}
    cp -al "$1" "$tree/usr"
    mv "$tree"/usr/share/zsh/{site-functions,vendor-completions}
    install -D -t "$tree/usr/sbin" "$sources/rung-setup"
    install -D -t "$tree/usr/share/rung" "$sources/install-build-tools.sh"
    python3 "$sources/man_pages.py" "$tree/usr/share/man" "$version" 8:"$sources/rung-setup"
    packaged_unit >"$tree/lib/systemd/system/rungd.service"
    install -t "$tree/DEBIAN" "$sources"/{postinst,prerm,postrm}
    libraries=$(library_dependencies "$tree"/usr/bin/*)
    sed -e "s/@VERSION@/$version/; s/@ARCHITECTURE@/$architecture/; s/@LIBRARIES@/$libraries/" \
        -e "s/@SIZE@/$(du -sk --apparent-size "$tree" | cut -f 1)/" "$sources/control.in" >"$tree/DEBIAN/control"
    (cd "$tree" && find lib usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum >DEBIAN/md5sums)
    dpkg-deb --root-owner-group "${deb_compression[@]}" --build "$tree" \
        "$work/out/rung_${version}_$architecture.deb" >/dev/null
}

out=$target/package optimize='' gzip_level=9 deb_compression=(-Zxz)
while [ $# -gt 0 ]; do
    case $1 in
    --out) out=${2:?--out needs a directory}; shift ;;
    --fast) gzip_level=1 deb_compression=(-Zgzip -z1) ;;
    --optimize) optimize=1 ;;
    -h | --help) sed -n '2,9s/^# \{0,1\}//p' "$0"; exit ;;
    *) die "unknown option $1; see --help" ;;
    esac
    shift
done
for tool in strip python3; do
    command -v "$tool" >/dev/null || die "$tool is not installed; install binutils and python3"
done
if [ -n "$optimize" ]; then
    bin=$("$sources/optimize.sh")
elif [ -z "${RUNG_BIN:-}" ]; then
    (cd "$root" && cargo build --locked --profile dist -p rung-node -p rung-control)
fi

version=$(package_version)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$root" log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/out" "$out"

stage_common "$work/common"
build_archive "$work/common"
if command -v dpkg-shlibdeps >/dev/null; then
    build_deb "$work/common"
else
    say "dpkg-dev is not installed, so there is no Debian package"
fi
(cd "$work/out" && sha256sum rung* >SHA256SUMS)
for file in "$work"/out/*; do
    mv -f "$file" "$out/"
    echo "$out/${file##*/}"
done
