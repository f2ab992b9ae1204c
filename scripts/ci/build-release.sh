#!/usr/bin/env bash
# Builds an earlier release from its commit, for the upgrade tests.
#
#   scripts/ci/build-release.sh COMMIT [PROFILE]    the default profile is `dev`
#
# It writes rungd.xz and ctl.xz into the folder COMMIT of RUNG_RELEASED, by default target/released.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
die() { printf 'build-release: %s\n' "$1" >&2; exit 2; }

[[ $# == [12] && $1 != -* ]] || die 'usage: COMMIT [PROFILE]; docs/how-to/run-the-tests.md lists the commits'
commit=$(git -C "$root" rev-parse --quiet --verify "$1^{commit}") ||
    die "this clone has no commit $1; if it is shallow, run: git fetch --unshallow"
profile=${2:-dev}
folder=${RUNG_RELEASED:-$root/target/released}/${commit:0:7}

# Releases share a target directory, so that they compile common dependencies once.
target=$root/target/release-builds
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
# With the commit's old file times, Cargo would reuse the crates of another release.
git -C "$root" archive "$commit" | tar -x --touch -C "$source"
(cd "$source" && CARGO_INCREMENTAL=0 cargo build --locked --profile "$profile" --target-dir "$target" \
    -p rung-node -p rung-control)

mkdir -p "$folder"
# The tests take rungd.xz as the sign of a complete release, so it comes last.
for name in ctl rungd; do
    strip -o "$source/$name" "$target/${profile/#dev/debug}/$name"
    xz -1 --threads=0 <"$source/$name" >"$folder/$name.partial"
    mv "$folder/$name.partial" "$folder/$name.xz"
done
printf 'built %s; you can delete %s\n' "$folder" "$target"
