# shellcheck shell=sh
probe_go() { probe "$1" go version; }

go_check() {
    export GOTOOLCHAIN="${GOTOOLCHAIN:-local}"
    select_runtime go-nocgo go probe_go "$@"
    go=${program:?}
    # conda-forge's build disables cgo by default.
    if [ -n "${prefix:-}" ] && find_tool cc >/dev/null; then
        export CGO_ENABLED="${CGO_ENABLED:-1}" CC="${CC:-cc}" CXX="${CXX:-c++}"
    fi
}

go_build() {
    mkdir -p bin
    "$go" build -o bin/ ./...
}

rust_check() {
    cargo=$(require_tool cargo cargo)
    found=
    probe "$2" rustc --version || fail "the app needs $1, but this node has ${found:-none}" \
        "Install that version for all users of the web and worker nodes, or change the app's requirement."
}

rust_build() {
    # Cargo detects changes by file times, which packing drops.
    find_source . -exec touch {} +
    CARGO_TARGET_DIR=$RUNG_CACHE/cargo-target "$cargo" build --release "$@" \
        --message-format json-render-diagnostics >"$HOME/artifacts.json"
    mkdir -p bin
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p' "$HOME/artifacts.json" |
        while read -r program; do cp "$program" bin/; done
}
