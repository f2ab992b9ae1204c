#!/usr/bin/env bash
# Measures what a node gives out from its cache beside Varnish and nginx: the same app
# behind them, the same load, in turns on the same machine. Prints medians over the
# rounds of requests per second, requests per second of CPU time of the cache, and
# latencies. Then it measures the first byte of a 1 GiB file that is not cached yet.
#
#   scripts/bench.sh cdn [seconds per run, default 5] [rounds, default 3] [cases]
#
# The cases are a comma-separated list; the default is all. `small`, `large`, `gzip` and `miss`
# run a whole node, from RUNG_BIN if set. `disk`, `range` and `cold` run the `standalone` example
# of rung-edge, RUNG_EDGE if set, and take about 4 GiB in TMPDIR, which should be on a disk.
#
# Figures of one machine say little; the ratios of one run say something. What
# loses is shown like what wins.
set -euo pipefail
[ -z "${RUNG_EDGE:-}" ] || RUNG_EDGE=$(realpath "$RUNG_EDGE")
cd "$(dirname "$0")/../.."

seconds=${1:-5}
rounds=${2:-3}
cases=${3:-small,large,gzip,disk,range,miss,cold}
is_selected() { [[ ,$cases, =~ ,($1), ]]; }
connections=64
dir=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
die() {
    printf 'bench-cdn: %s\n' "$*" >&2
    tail -n 20 "$dir"/*.out >&2 || true
    exit 1
}

missing=()
for tool in nginx varnishd wrk; do
    command -v "$tool" >/dev/null || missing+=("${tool/varnishd/varnish}")
done
if [ ${#missing[@]} -gt 0 ]; then
    echo "installing ${missing[*]}" >&2
    apt-get update -qq >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >&2
fi
# Apps are started through rungd as another user, who must be able to read it.
cp "$RUNG_BIN/rungd" "$RUNG_BIN/ctl" "$dir"
edge=${RUNG_EDGE:-}
if [ -z "$edge" ] && is_selected 'disk|range|cold'; then
    cargo build --quiet --profile dist -p rung-edge --example standalone
    edge=${CARGO_TARGET_DIR:-target}/dist/examples/standalone
fi
[ -z "$edge" ] || [ -x "$edge" ] || die "$edge is not a program"
# The caches keep their files open.
ulimit -Sn 16384 || true

pid_rung='' pid_disk='' pid_varnish='' pid_nginx=''
start() { # name, command...
    local name=$1
    shift
    "$@" >"$dir/$name.out" 2>&1 &
    pids+=($!)
    declare -g "pid_$name=$!"
}
stop() { # pid
    local pid running=()
    kill "$1"
    wait "$1" 2>/dev/null || true
    for pid in "${pids[@]}"; do
        [ "$pid" = "$1" ] || running+=("$pid")
    done
    pids=("${running[@]}")
}
answers() { curl -fsS -m 2 -o /dev/null "$1" 2>/dev/null; }
wait_for() { # what, command...
    local what=$1
    shift
    for _ in $(seq 300); do
        "$@" && return
        sleep 0.1
    done
    die "$what"
}

# Everything is on an address of its own, so that it gets in nobody's way.
ip=127.0.9.1
app=18180
mkdir "$dir/www"
head -c 1024 /dev/zero | tr '\0' x >"$dir/www/small"
head -c 102400 /dev/zero | tr '\0' x >"$dir/www/large"
truncate -s 1G "$dir/www/huge"
# 100 KiB of text that compresses about as well as a page.
awk 'BEGIN { for (n = 0; n < 3200; n++) printf "<li id=%06d>item %07d</li>\n", n, n * n % 9973 }' >"$dir/www/text"
cat >"$dir/gzip.lua" <<'LUA'
wrk.path = "/text"
wrk.headers["Accept-Encoding"] = "gzip, deflate, br, zstd"
LUA
files=500
cat >"$dir/disk.lua" <<LUA
request = function() return wrk.format(nil, "/large?" .. math.random($files)) end
LUA
# Each request for something else.
cat >"$dir/miss.lua" <<'LUA'
local n = math.random(1e12)
request = function() n = n + 1 return wrk.format(nil, "/small?" .. n) end
LUA
# Somewhere in a film, as players ask.
cat >"$dir/range.lua" <<'LUA'
math.randomseed(os.time())
request = function()
    local from = math.random(0, 16000) * 65536
    return wrk.format(nil, "/huge", { Range = "bytes=" .. from .. "-" .. from + 65535 })
end
LUA
chmod -R a+rX "$dir"
mkdir -m 777 "$dir/run"
nginx_config() { # name, what it has in its server
    cat >"$dir/$1.conf" <<NGINX
worker_processes 2;
daemon off;
pid $dir/run/$1.pid;
error_log /dev/null crit;
events { worker_connections 4096; }
http {
    access_log off;
    keepalive_requests 1000000000;
    sendfile on;
    open_file_cache max=1000;
    client_body_temp_path $dir/run/$1.body; proxy_temp_path $dir/run/$1.proxy;
    fastcgi_temp_path $dir/run/$1.f; uwsgi_temp_path $dir/run/$1.u; scgi_temp_path $dir/run/$1.s;
    $2
}
NGINX
}
nginx_config app "server { listen $ip:$app; listen ADDRESS; root $dir/www;
    add_header Cache-Control 'public, max-age=86400';
    location = /text { default_type text/html; gzip on; gzip_vary on; gzip_proxied any; gzip_http_version 1.0; } }"
nginx_config nginx "proxy_cache_path $dir/cache keys_zone=all:10m inactive=1d;
    server { listen $ip:18182 reuseport; location / { proxy_pass http://$ip:$app; proxy_cache all; } }"
chmod a+r "$dir/app.conf"
mkdir "$dir/app"
cat >"$dir/app/rung.toml" <<TOML
name = "bench"
domain = "bench.test"
[web]
command = "sed s/ADDRESS/\$HOST:\$PORT/ $dir/app.conf >$dir/run/app.conf && exec $(command -v nginx) -c $dir/run/app.conf"
health = "/small"
[cdn]
TOML
start rung "$dir/rungd" --data "$dir/n1" --name n1 --bind $ip
is_up() { "$dir/ctl" --data "$dir/n1" status >/dev/null 2>&1; }
wait_for "the node does not start" is_up
"$dir/ctl" --data "$dir/n1" deploy "$dir/app" >&2
start nginx nginx -c "$dir/nginx.conf"
start varnish varnishd -F -n "$dir/varnish" -a "$ip:18181" -b "$ip:$app" -s malloc,256m
wait_for "the app does not start" answers "http://$ip:$app/small"
for port in 18181 18182 8080; do
    for path in /small /large; do
        wait_for "nothing answers on $port" answers "http://$ip:$port$path"
    done
    curl -fsS -m 10 -o /dev/null -D "$dir/head" -H 'Accept-Encoding: gzip, deflate, br, zstd' "http://$ip:$port/text"
    grep -qi '^content-encoding: gzip' "$dir/head" || die "the response on $port is not compressed"
done

# After a restart, Rung has these responses only on disk, as nginx always does. Both then read
# them from the page cache.
if is_selected 'disk|range'; then
    start disk "$edge" "$ip:18184" "$ip:$app" "$dir/disk"
    wait_for "the edge does not start" answers "http://$ip:18184/small"
    for port in 18182 18184; do
        curl -fsS -m 300 "http://$ip:$port/large?[1-$files]" "http://$ip:$port/huge" >/dev/null
    done
    # Besides those, it has /small and /huge.
    is_written() { [ "$(find "$dir/disk" -type f ! -name '*.tmp' | wc -l)" -ge $((files + 2)) ]; }
    wait_for "the disk tier is incomplete; is the disk nearly full?" is_written
    stop "$pid_disk"
    start disk "$edge" "$ip:18184" "$ip:$app" "$dir/disk"
    wait_for "nothing answers after the restart" answers "http://$ip:18184/small"
    curl -fsS -m 300 -w '%{stderr}%header{cache-status}\n' "http://$ip:18184/large?[1-$files]" \
        "http://$ip:18184/huge" >/dev/null 2>"$dir/statuses"
    [ "$(grep -c '^rung; hit' "$dir/statuses")" = $((files + 1)) ] || die "misses after the restart"
    sync
fi

# CPU time of a process and its children, in clock ticks. The child of rungd is the app.
ticks() {
    local sum=0 stat process
    for process in "$1" $([ "$1" = "$pid_rung" ] || pgrep -P "$1" || true); do
        stat=$(sed 's/.*) //' "/proc/$process/stat")
        # shellcheck disable=SC2086
        set -- $stat
        sum=$((sum + ${12} + ${13}))
    done
    echo "$sum"
}

run() { # label, pid, port, name
    local before after out how=()
    [ ! -e "$dir/$4.lua" ] || how=(-s "$dir/$4.lua")
    wrk -t1 -c$connections -d1 "${how[@]}" "http://$ip:$3/$4" >/dev/null
    before=$(ticks "$2")
    out=$(wrk -t1 -c$connections -d"$seconds" --latency "${how[@]}" "http://$ip:$3/$4")
    after=$(ticks "$2")
    awk -v s="$seconds" -v t="$((after - before))" -v hz="$(getconf CLK_TCK)" '
        function ms(text) { return text ~ /us$/ ? text / 1000 : text ~ /ms$/ ? text + 0 : text * 1000 }
        /requests in/ { n = $1 }
        / 50%/ { p50 = ms($2) }
        / 99%/ { p99 = ms($2) }
        /Socket errors|Non-2xx/ { errors = 1 }
        END { print n / s, (t > 0 ? n * hz / t : 0), p50, p99, errors + 0 }' <<<"$out" >>"$dir/$1.$4"
}

median() { # file, column
    awk -v column="$2" '{ print $column }' "$1" | sort -n | awk '{ v[NR] = $1 } END { print v[int((NR + 1) / 2)] }'
}

declare -A titles=([small]="hits of 1 KiB" [large]="hits of 100 KiB" [miss]="misses of 1 KiB"
    [gzip]="compressed hits of 100 KiB of text" [disk]="disk hits of 100 KiB, $files files"
    [range]="disk hits of 64 KiB out of 1 GiB")
# Misses come last, because they evict the other responses.
for size in small large gzip disk range miss; do
    is_selected $size || continue
    echo "${titles[$size]}"
    case $size in
    disk | range) caches="rung:$pid_disk:18184 nginx:$pid_nginx:18182" ;;
    *) caches="rung:$pid_rung:8080 varnish:$pid_varnish:18181 nginx:$pid_nginx:18182" ;;
    esac
    for _ in $(seq "$rounds"); do
        for cache in $caches; do
            IFS=: read -r label pid port <<<"$cache"
            run "$label" "$pid" "$port" $size
        done
    done
    printf "%-10s %10s %16s %10s %10s\n" cache req/s req/CPU-second "p50 ms" "p99 ms"
    for cache in $caches; do
        label=${cache%%:*}
        results="$dir/$label.$size"
        printf "%-10s %10.0f %16.0f %10.2f %10.2f" "$label" "$(median "$results" 1)" \
            "$(median "$results" 2)" "$(median "$results" 3)" "$(median "$results" 4)"
        [ "$(awk '{ sum += $5 } END { print sum }' "$results")" = 0 ] || printf "  with errors"
        echo
    done
done

is_selected cold || exit 0
# An app that takes a given time for its headers. Against an origin that takes none, the ratio
# shows only the cost of one more hop.
cat >"$dir/film.py" <<'PYTHON'
import socketserver, sys, time

class Film(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        delay_ms = int(self.rfile.readline().split()[1].split(b"/")[1])
        while self.rfile.readline().strip():
            pass
        time.sleep(delay_ms / 1000)
        head = b"HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nConnection: close\r\n"
        piece = bytes(1 << 16)
        try:
            self.wfile.write(head + b"Content-Length: %d\r\n\r\n" % (1 << 30) + piece)
            for _ in range((1 << 14) - 1):
                self.wfile.write(piece)
        except OSError:
            pass

socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer((sys.argv[1], int(sys.argv[2])), Film).serve_forever()
PYTHON
# Prints the milliseconds until the first byte of the body, and reads the rest.
cat >"$dir/first_byte.py" <<'PYTHON'
import contextlib, os, socket, sys, time

# The origin and the edge keep two CPUs busy. A client on another machine would not wait for them.
with contextlib.suppress(PermissionError):
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
with socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=60) as connection:
    request = f"GET {sys.argv[3]} HTTP/1.1\r\nHost: film\r\nConnection: close\r\n\r\n".encode()
    started, received = time.perf_counter(), b""
    connection.sendall(request)
    while not received.partition(b"\r\n\r\n")[2]:
        received += connection.recv(4096) or sys.exit("no body")
    print((time.perf_counter() - started) * 1000)
    os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    total, buffer = len(received.partition(b"\r\n\r\n")[2]), bytearray(1 << 20)
    while count := connection.recv_into(buffer):
        total += count
    if total != 1 << 30:
        sys.exit(f"the body has {total} bytes")
PYTHON
start film python3 "$dir/film.py" "$ip" 18185
is_listening() { grep -q '^listening' "$dir/cold.out"; }
wait_for "the film's origin does not start" curl -fsI -m 2 -o /dev/null "http://$ip:18185/0/"
echo "first byte of a cold 1 GiB file"
printf "%-16s %10s %10s %10s\n" "origin delay ms" "origin ms" "rung ms" ratio
pid_cold=''
for delay in 0 5 20; do
    for round in $(seq "$rounds"); do
        : >"$dir/cold.out"
        start cold "$edge" "$ip:18186" "$ip:18185" "$dir/cold"
        wait_for "the edge does not start" is_listening
        # An uncacheable request, so that the process is warm and only the file is cold.
        curl -fsI -m 10 -o /dev/null "http://$ip:18186/0/"
        python3 "$dir/first_byte.py" "$ip" 18185 "/$delay/$round" >>"$dir/origin.first$delay"
        python3 "$dir/first_byte.py" "$ip" 18186 "/$delay/$round" >>"$dir/rung.first$delay"
        stop "$pid_cold"
        rm -r "$dir/cold"
    done
    awk -v delay="$delay" -v origin="$(median "$dir/origin.first$delay" 1)" \
        -v rung="$(median "$dir/rung.first$delay" 1)" \
        'BEGIN { printf "%-16d %10.2f %10.2f %10.2f\n", delay, origin, rung, rung / origin }'
done
