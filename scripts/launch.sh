#!/usr/bin/env bash
# Starts a Rung cluster on this machine, or on remote hosts over SSH.
#
#   scripts/launch.sh demo      start five nodes in two data centers and deploy an example
#   scripts/launch.sh           the same with the optimized build, which all other forms use too
#   scripts/launch.sh local --nodes N --dcs east,west --dir DIR [--app PATH]
#   scripts/launch.sh restart --dir DIR --node nK
#   scripts/launch.sh stop --dir DIR
#   scripts/launch.sh ssh hosts.txt [--dir REMOTE_DIR] [--app PATH] [--format auto|archive]
#
# Local node nK listens on 127.0.0.(10+K). Its data directory is DIR/nK, its PID file
# is DIR/nK/rungd.pid, and its log is DIR/nK/rungd.log. Each line of hosts.txt describes
# one host: name, address, data center, SSH target, and optionally its public addresses.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
profile=release
[ "${1:-}" != demo ] || profile=demo
bin=${RUNG_BIN:-${CARGO_TARGET_DIR:-$root/target}/$profile}
[[ $bin == /* ]] || bin=$PWD/$bin

say() { printf '%s\n' "$*" >&2; }
die() { say "launch: $*"; exit 1; }

# wait_for SECONDS WHAT COMMAND...: until the command succeeds.
wait_for() {
    local seconds=$1 what=$2 end
    shift 2
    end=$(($(date +%s) + seconds))
    until "$@" >/dev/null 2>&1; do
        [ "$(date +%s)" -lt "$end" ] || die "timed out after ${seconds} s waiting for $what"
        sleep 0.1
    done
}

build() {
    [ -n "${RUNG_BIN:-}" ] && return
    command -v cargo >/dev/null || die "cargo is not installed; install Rust from your distribution or rustup"
    local minutes=35
    [ "$profile" != demo ] || minutes=12
    say "building (the first build compiles over 500 crates: about $minutes minutes on two cores) ..."
    # Cargo reports each crate on standard error, with a progress bar on a terminal.
    if [ "$profile" = demo ]; then
        "$root/scripts/ci/build.sh" demo
    else
        (cd "$root" && cargo build --release -p rung-node -p rung-control -p photos -p hello)
    fi
}

alive() { # DIR NODE
    local pid
    pid=$(cat "$1/$2/rungd.pid" 2>/dev/null) || return 1
    # A process id may have been given to something else meanwhile.
    { tr "\\0" " " <"/proc/$pid/cmdline"; } 2>/dev/null | grep -qF -- "rungd --data $1/$2 "
}

# Until the node answers. One that has ended says why in its log's last lines.
wait_for_node() { # SECONDS DIR NODE
    local end
    end=$(($(date +%s) + $1))
    until "$bin/ctl" --data "$2/$3" status >/dev/null 2>&1; do
        if ! alive "$2" "$3"; then
            tail -n 4 "$2/$3/rungd.log" >&2
            die "$3 has exited (see $2/$3/rungd.log)"
        fi
        [ "$(date +%s)" -lt "$end" ] || die "timed out after $1 s waiting for $3 (see $2/$3/rungd.log)"
        sleep 0.1
    done
}

start_node() { # DIR NODE ARGUMENTS...
    local dir=$1 node=$2
    shift 2
    mkdir -p "$dir/$node"
    # Apps run as other users of this machine, and the log tells of all of them.
    (umask 077; : >>"$dir/$node/rungd.log")
    chmod 600 "$dir/$node/rungd.log"
    # --data comes first, so that `alive` finds it followed by a space.
    setsid "$bin/rungd" --data "$dir/$node" "$@" --port-offset 0 --simulate-links \
        >>"$dir/$node/rungd.log" 2>&1 </dev/null &
    echo $! >"$dir/$node/rungd.pid"
    disown
    echo "$bin" >"$dir/build-path"
}

# Selects the build that last started a node in DIR, unless RUNG_BIN names one.
use_build_of() { # DIR
    local last
    last=$(cat "$1/build-path" 2>/dev/null) || return 0
    if [ -z "${RUNG_BIN:-}" ] && [ -x "$last/rungd" ]; then bin=$last; fi
}

ctl() { # DIR ARGUMENTS...
    local dir=$1
    shift
    "$bin/ctl" --data "$dir/n1" "$@"
}

all_alive() { # DIR COUNT
    ctl "$1" status -o json | python3 -c '
import json, sys
nodes = json.load(sys.stdin)["nodes"]
sys.exit(len(nodes) < int(sys.argv[1]) or any(n["state"] != "alive" for n in nodes))' "$2"
}

settled() { # DIR: the voters and roles are where they are to be
    ctl "$1" status -o json | python3 -c '
import json, sys
status = json.load(sys.stdin)
roles = status["cluster"]["roles"]
nodes = status["nodes"]
want = min(3, len(nodes))
voters = [n for n in nodes if n["control"] != "follower"]
ok = status["cluster"]["leader"] and all(r["have"] >= r["want"] for r in roles.values()) and len(voters) == want
if len(nodes) >= 5:
    ok = ok and nodes[0]["control"] == "follower"
sys.exit(0 if ok else 1)'
}

require_python() { command -v python3 >/dev/null || die "python3 is not installed"; }

# Puts a folder together that can be deployed; prints its path. An example in Rust
# needs the program that was built of it.
app_folder() { # DIR PATH
    local dir=$1 path=$2 name
    path=$(cd "$path" && pwd) || die "there is no folder $path"
    name=$(basename "$path")
    if [ "$path" = "$root/examples/$name" ] && [ -e "$path/Cargo.toml" ]; then
        local folder="$dir/build/$name"
        [ -e "$bin/$name" ] || die "$name is not in $bin; build it with cargo build -p $name"
        mkdir -p "$folder"
        # A program that runs can be replaced, but not written to.
        rm -f "$folder/$name"
        cp "$path/rung.toml" "$folder/"
        cp "$bin/$name" "$folder/$name"
        echo "$folder"
    else
        echo "$path"
    fi
}

deploy() { # DIR PATH
    local folder
    folder=$(app_folder "$1" "$2") || exit 1
    say "deploying $(basename "$folder") ..."
    ctl "$1" deploy "$folder" >&2
}

site_answers() { curl -fsS -m 2 -o /dev/null "http://127.0.0.11:8080/"; }

warn_of_two_nodes() {
    [ "$1" != 2 ] || say "warning: with two nodes, writes stop if either is lost; add a third node"
}

local_cluster() {
    local nodes=5 dcs=east,west dir=.rung app=
    while [ $# -gt 0 ]; do
        case $1 in
        --nodes) nodes=$2 ;; --dcs) dcs=$2 ;; --dir) dir=$2 ;; --app) app=$2 ;;
        *) die "unknown option $1" ;;
        esac
        shift 2
    done
    require_python
    build
    mkdir -p "$dir"
    dir=$(cd "$dir" && pwd)
    if [ "$nodes" -lt 1 ] || [ "$nodes" -gt 200 ]; then die "--nodes must be 1 to 200"; fi
    IFS=, read -ra dc <<<"$dcs"
    local fresh=0 k
    [ -e "$dir/n1/node.json" ] || fresh=1
    if [ "$fresh" = 1 ]; then
        say "starting n1 ..."
        start_node "$dir" n1 --name n1 --dc "${dc[0]}" --bind 127.0.0.11
        wait_for_node 20 "$dir" n1
        ctl "$dir" token create --uses "$nodes" --ttl 1h >"$dir/token"
        chmod 600 "$dir/token"
    elif ! alive "$dir" n1; then
        start_node "$dir" n1
    fi
    [ "$nodes" -gt 1 ] && say "starting n2 to n$nodes ..."
    for ((k = 2; k <= nodes; k++)); do
        alive "$dir" "n$k" && continue
        if [ -e "$dir/n$k/node.json" ]; then
            start_node "$dir" "n$k"
        else
            start_node "$dir" "n$k" --name "n$k" --dc "${dc[$(((k - 1) % ${#dc[@]}))]}" \
                --bind "127.0.0.$((10 + k))" --join 127.0.0.11:7400 --token-file "$dir/token"
            # The first nodes to join get the replicas, and the README promotes n2.
            if [ "$fresh" = 1 ] && [ "$k" = 2 ]; then
                wait_for 60 "n2 to join (see $dir/n2/rungd.log)" all_alive "$dir" 2
            fi
        fi
    done
    wait_for 60 "$nodes nodes to be alive (see $dir/n*/rungd.log)" all_alive "$dir" "$nodes"
    wait_for 60 "roles and voters to be placed (see ctl --data $dir/n1 events)" settled "$dir"
    warn_of_two_nodes "$nodes"
    if [ -n "$app" ]; then
        deploy "$dir" "$app"
        wait_for 30 "the site to respond" site_answers
    fi
}

default_launch() {
    build
    local up=1 k
    for k in 1 2 3 4 5; do alive "$root/.rung" "n$k" || up=0; done
    if [ "$up" = 1 ] && site_answers; then
        local built=$bin
        use_build_of "$root/.rung"
        [ "$bin" -ef "$built" ] ||
            say "the nodes run the build in $bin; to switch, first run: scripts/launch.sh stop --dir .rung"
        say "the cluster is already running"
    else
        local_cluster --nodes 5 --dcs east,west --dir "$root/.rung" --app "$root/examples/photos"
    fi
    if [ "${bin##*/}" = demo ]; then
        echo "This build is not optimized. For measurements, stop the cluster and run scripts/launch.sh."
    fi
    cat <<TXT
The site:   http://127.0.0.11:8080/
The admin:  http://127.0.0.11:7401/   (read-only, with \`ctl ui\`; \`ctl dashboard\` has more)

Try next, from $root:
  export RUNG_DATA=\$PWD/.rung/n1 PATH=$(printf %q "$bin"):\$PATH
  ctl status
  psql "\$(ctl db url photos)" -c '\d'
  ctl files du photos
  ctl scale workers 0..6; ctl explain workers
  kill -9 \$(cat .rung/n2/rungd.pid); ctl events -w
TXT
}

restart_node() {
    local dir='' node=''
    while [ $# -gt 0 ]; do
        case $1 in --dir) dir=$2 ;; --node) node=$2 ;; *) die "unknown option $1" ;; esac
        shift 2
    done
    [ -n "$dir" ] && [ -n "$node" ] || die "restart needs --dir DIR --node nK"
    dir=$(cd "$dir" && pwd)
    [ -e "$dir/$node/node.json" ] || die "there is no node in $dir/$node"
    alive "$dir" "$node" && die "$node is already running"
    use_build_of "$dir"
    start_node "$dir" "$node"
    wait_for_node 30 "$dir" "$node"
}

stop_cluster() {
    local dir= pid node end
    while [ $# -gt 0 ]; do
        case $1 in --dir) dir=$2 ;; *) die "unknown option $1" ;; esac
        shift 2
    done
    [ -n "$dir" ] || die "stop needs --dir DIR"
    [ -d "$dir" ] || die "there is no $dir"
    dir=$(cd "$dir" && pwd)
    local pids=()
    for node in "$dir"/n*/; do
        node=$(basename "$node")
        if alive "$dir" "$node"; then
            pid=$(cat "$dir/$node/rungd.pid")
            pids+=("$pid")
            # One that was paused must go on to end.
            kill -TERM "$pid" && kill -CONT "$pid"
        fi
    done
    end=$(($(date +%s) + 40))
    for pid in "${pids[@]}"; do
        while kill -0 "$pid" 2>/dev/null; do
            if [ "$(date +%s)" -ge "$end" ]; then
                kill -KILL "$pid" 2>/dev/null || true
            elif [ "$(date +%s)" -ge $((end - 30)) ]; then
                # Ends the wait for running jobs.
                kill -INT "$pid" 2>/dev/null || true
            fi
            sleep 0.05
        done
    done
    rm -f "$dir"/n*/rungd.pid
}

ssh_options=(-o BatchMode=yes -o ConnectTimeout=10)
[ -n "${RUNG_SSH_CONFIG:-}" ] && ssh_options+=(-F "$RUNG_SSH_CONFIG")

# Starts rungd on a host, by systemd where there is one that this user may use. A node that
# runs is restarted if copy_to has replaced its program. One that is there already knows
# its settings; a new one also gets the ports of a real site where root starts it.
remote_start() { # TARGET DIR ARGUMENTS...
    local target=$1 dir=$2
    shift 2
    # shellcheck disable=SC2029
    ssh "${ssh_options[@]}" "$target" "sh -s -- $(printf '%q ' "$dir" "$@")" <<'REMOTE'
set -eu
dir=$1; shift
# The process id may belong to a zombie, or to another program after a reboot.
running() { { tr '\0' ' ' <"/proc/$pid/cmdline"; } 2>/dev/null | grep -qF -- " --data $dir/data "; }
packaged() { [ "$(readlink "$dir/rungd")" = /usr/bin/rungd ]; }
if grep -qE '"joined": *true' "$dir/data/node.json" 2>/dev/null; then
    set --
elif packaged; then
    # More hosts may follow, so ssh_cluster warns of two nodes at the end.
    exec env RUNG_SETUP_MORE_NODES=1 /usr/sbin/rung-setup "$@" >/dev/null
elif [ "$(id -u)" = 0 ]; then
    set -- "$@" --http 80 --https 443 --dns 53
fi
if [ "$(id -u)" = 0 ] && [ -d /run/systemd/system ]; then
    packaged || sed "s|@DIR@|$dir|g; s|@ARGUMENTS@|$*|g" "$dir/rungd.service.in" >/etc/systemd/system/rungd.service
    systemctl daemon-reload
    [ ! -e "$dir/restart-needed" ] || systemctl restart rungd.service
    rm -f "$dir/restart-needed"
    systemctl enable --now rungd.service
    exit
fi
pid=$(cat "$dir/rungd.pid" 2>/dev/null || echo none)
if [ -e "$dir/restart-needed" ]; then
    for signal in TERM KILL; do
        ! running || kill -s "$signal" "$pid"
        for _ in $(seq 400); do
            running || break
            sleep 0.1
        done
    done
    # An exiting process loses its command line before it releases the data directory.
    [ ! -e "$dir/data/lock" ] || flock -w 10 "$dir/data/lock" true || true
    rm "$dir/restart-needed"
fi
if ! running; then
    (umask 077; : >>"$dir/rungd.log")
    chmod 600 "$dir/rungd.log"
    setsid "$dir/rungd" --data "$dir/data" "$@" >>"$dir/rungd.log" 2>&1 </dev/null &
    echo $! >"$dir/rungd.pid"
fi
REMOTE
}

# Prints the hosts of a file with single blanks between their words, whatever the
# editor that saved it: comments, tabs, carriage returns and byte order marks are left out.
hosts_of() { # FILE
    python3 - "$1" <<'PY'
import ipaddress, re, sys
data = open(sys.argv[1], "rb").read()
marks = (b"\xff\xfe", b"\xfe\xff")
text = data.decode("utf-16" if data.startswith(marks) else "utf-8-sig")
def is_address(word):
    try:
        ipaddress.ip_address(word)
    except ValueError:
        return False
    return "%" not in word
for number, line in enumerate(text.splitlines(), 1):
    words = re.sub(r"(^|\s)#.*", "", line).split()
    if words and not (4 <= len(words) <= 6 and all(map(is_address, words[4:]))):
        sys.exit(f"launch: line {number} of {sys.argv[1]} has {len(words)} words, not name, address, "
                 "data center and ssh target, optionally followed by a public IPv4 and IPv6 address")
    if words:
        print(*words)
PY
}

# Builds the package and the archive in $staging, and unpacks the archive there, so that hosts
# need no tar. Sets $deb, which is empty without a package, and $programs.
prepare_packages() {
    deb='' programs=$bin
    say "packaging ..."
    # Binaries for another platform can be neither stripped nor run here.
    if ! RUNG_BIN=$bin "$root/scripts/package.sh" --fast --out "$staging" >/dev/null; then
        say "packaging failed; copying the binaries as they are"
        return
    fi
    tar -C "$staging" --strip-components 1 -xzf "$staging"/rung-*.tar.gz
    programs=$staging/bin
    deb=$(compgen -G "$staging/rung_*.deb" || true)
}

# Prints how to install on a host: `deb`, `archive`, or `either` for a new host that can use both.
# An existing node keeps its kind of installation, and with it its paths and its unit file.
host_format() { # TARGET DIR
    # shellcheck disable=SC2029
    ssh "${ssh_options[@]}" "$1" "sh -s -- $(printf %q "$2")" <<'REMOTE'
set -eu
if [ "$(id -u)" != 0 ] || [ ! -d /run/systemd/system ] || ! command -v apt-get >/dev/null; then
    echo archive
elif [ -f "$1/rungd" ] && [ ! -L "$1/rungd" ] || { [ -d "$1/data" ] && [ ! -L "$1/data" ]; }; then
    echo archive
elif [ -L "$1/rungd" ] || [ -e /var/lib/rung/data/node.json ]; then
    echo deb
elif [ -e /etc/systemd/system/rungd.service ] || [ "$1" = /var/lib/rung/data ]; then
    echo archive
else
    echo either
fi
REMOTE
}

# Installs the package unless its programs and its unit are installed already. DIR gets links to
# the programs and the data, so that its paths work on every host. Returns 3 if apt refuses the
# package before changing anything.
install_deb() { # TARGET DIR
    local target=$1 here=$2
    # shellcheck disable=SC2029
    ssh "${ssh_options[@]}" "$target" "mkdir -p $(printf %q "$here/new")" || return 1
    scp -q "${ssh_options[@]}" "$deb" "$target:$here/new/rung.deb" || return 1
    # shellcheck disable=SC2029
    ssh "${ssh_options[@]}" "$target" "sh -s -- $(printf %q "$here")" <<'REMOTE'
set -eu
cd "$1"
trap 'rm -rf new' EXIT
apt_install() {
    DEBIAN_FRONTEND=noninteractive apt-get install -qq --reinstall --allow-downgrades --no-remove         --no-install-recommends -o DPkg::Lock::Timeout=300 "$@" ./new/rung.deb </dev/null >/dev/null
}
if ! dpkg-deb --info new/rung.deb md5sums | grep -v ' usr/share/' | (cd / && md5sum --check --status) 2>/dev/null ||
    [ "$(dpkg-query --show --showformat '${db:Status-Status}' rung)" != installed ]; then
    apt_install --simulate || exit 3
    apt_install
fi
ln -sf /usr/bin/rungd /usr/bin/ctl .
ln -sfn /var/lib/rung/data data
REMOTE
}

install_on() { # TARGET DIR auto|archive
    local found status=0
    found=$(host_format "$1" "$2")
    if [ "$found" = deb ]; then
        [ "$3" = auto ] || die "$1 runs the Debian package, which does not support --dir or --format archive"
        [ -n "$deb" ] || die "$1 runs the Debian package, but none was built; install dpkg-dev on this machine"
        install_deb "$1" "$2" || die "could not install the package on $1"
        return
    fi
    if [ "$found" = either ] && [ "$3" = auto ] && [ -n "$deb" ]; then
        install_deb "$1" "$2" || status=$?
        [ "$status" != 0 ] || return 0
        [ "$status" = 3 ] || die "could not install the package on $1"
        say "apt on $1 refuses the package; using the archive"
    fi
    copy_to "$1" "$2"
}

# Puts the programs on a host. One that runs is replaced, not written to, and only by
# another version.
copy_to() { # TARGET DIR
    local target=$1 here=$2
    # shellcheck disable=SC2029
    ssh "${ssh_options[@]}" "$target" "mkdir -p $(printf %q "$here/new")"
    scp -q "${ssh_options[@]}" "$programs/rungd" "$programs/ctl" "$root/scripts/packaging/rungd.service.in" "$target:$here/new/"
    # shellcheck disable=SC2029
    ssh "${ssh_options[@]}" "$target" "sh -s -- $(printf %q "$here")" <<'REMOTE'
set -eu
cd "$1/new"
if ! ./rungd --version >/dev/null; then
    cd .. && rm -rf new
    echo "launch: the new rungd does not run on this host; its node was not changed" >&2
    exit 1
fi
cmp -s rungd ../rungd || touch ../restart-needed
for file in *; do
    cmp -s "$file" "../$file" || mv -f "$file" "../$file"
done
cd .. && rm -rf new
REMOTE
}

remote_ctl() { # TARGET DIR ARGUMENTS...
    # shellcheck disable=SC2029
    ssh -n "${ssh_options[@]}" "$1" "$(printf '%q ' "$2/ctl" --data "$2/data" "${@:3}")"
}

is_member() { # TARGET DIR
    # shellcheck disable=SC2029
    ssh -n "${ssh_options[@]}" "$1" "grep -qsE '\"joined\": *true' $(printf %q "$2/data/node.json")"
}

# Prints the hosts with the members of the cluster first, so that new hosts join instead of
# creating a second cluster. Without a reachable member, an unreachable host may be one.
members_first() { # HOSTS DIR
    local line name target status members=() others=() unreachable=()
    while read -r line; do
        read -r name _ _ target _ <<<"$line"
        status=0
        is_member "$target" "$2/$name" || status=$?
        case $status in
        0) members+=("$line") ;;
        255) unreachable+=("$line") ;;
        *) others+=("$line") ;;
        esac
    done <<<"$1"
    [ ${#members[@]} != 0 ] || [ ${#unreachable[@]} = 0 ] ||
        die "cannot reach ${unreachable[0]%% *} to check whether it has a cluster; nothing was changed"
    printf '%s\n' "${members[@]}" "${others[@]}" "${unreachable[@]}"
}

send_token() { # FIRST_TARGET FIRST_DIR TARGET DIR
    local token
    token=$(remote_ctl "$1" "$2" token create --ttl 1h) || die "$1 could not create a join token"
    # shellcheck disable=SC2029
    ssh "${ssh_options[@]}" "$3" "umask 077; cat >$(printf %q "$4/token")" <<<"$token"
}

# Prints what works in the cluster, one fact per line, as one node sees it. A fact never names
# the node of a process or replica, because a restart may move them.
remote_health() { # TARGET DIR
    remote_ctl "$1" "$2" status -o json | python3 -c '
import json, sys
status = json.load(sys.stdin)
facts = {"the cluster has a leader": status["cluster"].get("leader")}
for node in status["nodes"]:
    facts["{name} is alive".format(**node)] = node["state"] == "alive"
    facts["{name} has incarnation {incarnation}".format(**node)] = True
for role, count in status["cluster"]["roles"].items():
    facts[f"the role {role} is placed"] = count["have"] >= count["want"]
for app in status["apps"]:
    facts["{name} is healthy".format(**app)] = app["web"]["healthy"] >= app["web"]["want"]
for shard in status.get("db", []):
    name = "{database}/{shard}".format(**shard)
    facts[f"{name} has a primary"] = shard.get("primary")
    for count in range(sum(replica["state"] == "serving" for replica in shard["replicas"])):
        facts[f"{name} has at least {count + 1} current replicas"] = True
print(*(fact for fact, holds in facts.items() if holds), sep="\n")'
}

# The health gate: waits until everything works again that worked before a node was changed.
wait_until_healthy() { # NAME TARGET DIR HEALTH_BEFORE
    local name=$1 before=$4 now missing end=$((SECONDS + ${RUNG_HEALTH_TIMEOUT:-180}))
    while :; do
        now=$(remote_health "$2" "$3" 2>/dev/null) || now=''
        missing=$(printf '%s\n' "$name is alive" "$before" | grep -v ' has incarnation ' | grep -vxF -e "$now" -e '') ||
            break
        if [ "$SECONDS" -ge "$end" ]; then
            # shellcheck disable=SC2029
            ssh -n "${ssh_options[@]}" "$2" \
                "tail -n 4 $(printf %q "$3/rungd.log") 2>/dev/null || journalctl -q -o cat -n 10 -u rungd" >&2 || true
            die "stopped at $name, and left the remaining hosts unchanged; see its log (journalctl -u rungd," \
                "or $3/rungd.log). Still waiting until: ${missing%%$'\n'*}"
        fi
        sleep 0.5
    done
    # DNS omitted this node while it was down. Those responses must expire before the next restart.
    if [ -n "$before" ] && ! grep -qxF -e "$(grep "^$name has incarnation " <<<"$before")" <<<"$now"; then
        sleep 6
    fi
}

ssh_cluster() {
    local hosts=${1:-} dir=/var/lib/rung app= format=auto
    [ -f "$hosts" ] || die "ssh needs a file of hosts: name, address, data center, ssh target"
    shift
    while [ $# -gt 0 ]; do
        case $1 in --dir) dir=$2 ;; --app) app=$2 ;; --format) format=$2 ;; *) die "unknown option $1" ;; esac
        shift 2
    done
    [ "$format" = auto ] || [ "$format" = archive ] || die "--format must be auto or archive"
    [ "${dir%/}" = /var/lib/rung ] || format=archive
    require_python
    local list
    list=$(hosts_of "$hosts") || exit 1
    [ -n "$list" ] || die "there is no host in $hosts"
    list=$(members_first "$list" "$dir") || exit 1
    build
    staging=$(mktemp -d)
    trap 'rm -rf "$staging"' EXIT
    prepare_packages
    local name address dc target public second first='' seed='' first_dir='' count=0
    while read -r name address dc target public second <&3; do
        local here="$dir/$name" settings=(--name "$name" --dc "$dc" --bind "$address")
        [ -z "$public" ] || settings+=(--public "$public")
        [ -z "$second" ] || settings+=(--public "$second")
        local before=''
        if is_member "$target" "$here"; then
            before=$(remote_health "$target" "$here" 2>/dev/null) || before="$name is alive"
        fi
        say "copying to $name ($target) ..."
        install_on "$target" "$here" "$format"
        ssh "${ssh_options[@]}" "$target" 'sh -s' <"$root/scripts/packaging/install-build-tools.sh"
        if [ -z "$first" ]; then
            first=$target first_dir=$here seed=$address:7400
            [[ $address != *:* ]] || seed="[$address]:7400"
        elif [ -z "$before" ]; then
            send_token "$first" "$first_dir" "$target" "$here"
            settings+=(--join "$seed" --token-file "$here/token")
        fi
        remote_start "$target" "$here" "${settings[@]}"
        wait_until_healthy "$name" "$target" "$here" "$before"
        count=$((count + 1))
    done 3<<<"$list"
    if [ -n "$app" ]; then
        local folder
        folder=$(app_folder "$staging" "$app") || exit 1
        tar -C "$folder" -cf - . | ssh "${ssh_options[@]}" "$first" \
            "cd $(printf %q "$first_dir") && rm -rf app && mkdir app && tar -C app -xf -"
        ssh "${ssh_options[@]}" "$first" "$first_dir/ctl --data $first_dir/data deploy $first_dir/app"
    fi
    warn_of_two_nodes "$count"
    say "$count nodes are up; on $first: $first_dir/ctl --data $first_dir/data status"
}

case ${1:-} in
'' | demo) [ $# -le 1 ] || die "demo takes no options; see --help"; default_launch ;;
local) shift; local_cluster "$@" ;;
restart) shift; restart_node "$@" ;;
stop) shift; stop_cluster "$@" ;;
ssh) shift; ssh_cluster "$@" ;;
-h | --help) sed -n '2,14s/^# \{0,1\}//p' "$0" ;;
*) die "unknown command $1; see --help" ;;
esac
