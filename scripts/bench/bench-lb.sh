#!/usr/bin/env bash
# Measures the load balancer of a whole node beside nginx and HAProxy, in turns, with the same
# upstream and load. Prints the medians of requests per second, requests per CPU second of the
# proxy, and latency. Rung always writes an access log, so nginx is measured with and without one.
#
#   scripts/bench/bench-lb.sh [seconds per run, default 5] [rounds, default 3]
#   RUNG_BASELINE=DIR  also measures the build in DIR
#
# Figures of one machine say little; the ratios of one run say something. What
# loses is shown like what wins.
set -euo pipefail
cd "$(dirname "$0")/../.."

seconds=${1:-5}
rounds=${2:-3}
connections=64
dir=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT

missing=()
for tool in nginx haproxy wrk; do
    command -v "$tool" >/dev/null || missing+=("$tool")
done
if [ ${#missing[@]} -gt 0 ]; then
    echo "installing ${missing[*]}" >&2
    apt-get update -qq >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >&2
fi
if [ -z "${RUNG_BIN:-}" ]; then
    cargo build --quiet --profile dist -p rung-node -p rung-control --bin rungd --bin ctl
    RUNG_BIN=${CARGO_TARGET_DIR:-target}/dist
fi
# Apps are started through rungd as another user, who must be able to read it.
cp "$RUNG_BIN/rungd" "$RUNG_BIN/ctl" "$dir"

upstream=18080
mkdir "$dir/www"
head -c 100 /dev/zero | tr '\0' x >"$dir/www/small"
head -c 1048576 /dev/zero | tr '\0' x >"$dir/www/large"
mkdir "$dir/app"
chmod -R a+rX "$dir"
mkdir -m 777 "$dir/run"

# nginx as the upstream, and once more as a proxy.
nginx_config() { # file, worker processes, server block
    cat >"$1" <<NGINX
worker_processes $2;
daemon off;
pid $1.pid;
error_log /dev/null crit;
events { worker_connections 4096; }
http {
    access_log $4;
    keepalive_requests 1000000000;
    client_body_temp_path $1.body; proxy_temp_path $1.proxy; fastcgi_temp_path $1.f;
    uwsgi_temp_path $1.u; scgi_temp_path $1.s;
    $3
}
NGINX
}
nginx_config "$dir/run/upstream.conf" 2 "sendfile on; open_file_cache max=16;
    server { listen 127.0.0.1:$upstream reuseport; listen ADDRESS reuseport; root $dir/www; }" off
chmod a+r "$dir/run/upstream.conf"
cat >"$dir/app/rung.toml" <<TOML
name = "bench"
domain = "bench.test"
[web]
command = "sed s/ADDRESS/\$HOST:\$PORT/ $dir/run/upstream.conf >$dir/run/app.conf && exec $(command -v nginx) -c $dir/run/app.conf"
health = "/small"
start_timeout = "10s"
TOML
nginx_config "$dir/proxy.conf" 2 "upstream app { server 127.0.0.1:$upstream; keepalive 128; keepalive_requests 1000000000; }
    server { listen 127.0.0.1:18081 reuseport; location / { proxy_pass http://app; proxy_http_version 1.1;
    proxy_set_header Connection ''; proxy_set_header Host \$host; proxy_set_header X-Forwarded-For \$remote_addr;
    proxy_set_header X-Request-Id \$request_id; proxy_buffering off; } }" off
sed "s/access_log off/access_log $(sed 's/[/]/\\&/g' <<<"$dir/nginx.log")/; s/18081/18084/" "$dir/proxy.conf" >"$dir/proxy-log.conf"
sed -i "s|^pid .*|pid $dir/proxy-log.pid;|" "$dir/proxy-log.conf"
cat >"$dir/haproxy.cfg" <<HAPROXY
global
    nbthread 2
defaults
    mode http
    timeout connect 1s
    timeout client 75s
    timeout server 60s
    http-reuse always
    option forwardfor
frontend in
    bind 127.0.0.1:18082
    unique-id-format %{+X}o\ %ci:%cp_%fi:%fp_%Ts_%rt:%pid
    unique-id-header X-Request-Id
    default_backend app
backend app
    server one 127.0.0.1:$upstream
HAPROXY

start() { # name, command...
    local name=$1
    shift
    "$@" >"$dir/$name.out" 2>&1 &
    pids+=($!)
    declare -g "pid_$name=$!"
}
node=127.0.49.1
start rung "$dir/rungd" --data "$dir/n1" --name n1 --bind $node
for _ in $(seq 100); do
    "$dir/ctl" --data "$dir/n1" status >/dev/null 2>&1 && break
    sleep 0.1
done
"$dir/ctl" --data "$dir/n1" deploy "$dir/app" >&2
baseline=''
if [ -n "${RUNG_BASELINE:-}" ]; then
    install -D -t "$dir/other" "$RUNG_BASELINE/rungd" "$RUNG_BASELINE/ctl"
    sed "s/upstream.conf.pid/other.pid/; s/listen 127.0.0.1:$upstream reuseport;//; s/upstream.conf/other/g" \
        "$dir/run/upstream.conf" >"$dir/run/other.conf"
    sed -i 's/upstream.conf/other.conf/; s/app.conf/other-app.conf/g' "$dir/app/rung.toml"
    start baseline "$dir/other/rungd" --data "$dir/n2" --name n2 --bind 127.0.49.2
    for _ in $(seq 100); do
        "$dir/other/ctl" --data "$dir/n2" status >/dev/null 2>&1 && break
        sleep 0.1
    done
    "$dir/other/ctl" --data "$dir/n2" deploy "$dir/app" >&2
    baseline=baseline:$pid_baseline:127.0.49.2:8080
fi
start nginx nginx -c "$dir/proxy.conf"
start nginxlog nginx -c "$dir/proxy-log.conf"
start haproxy haproxy -f "$dir/haproxy.cfg"
for address in 127.0.0.1:{18081,18082,18084} $node:8080; do
    curl -fso /dev/null --retry 10 --retry-all-errors -H 'Host: bench.test' "http://$address/small" ||
        { echo "nothing answers on $address" >&2; cat "$dir"/*.out >&2; exit 1; }
done

# CPU time of a process and its children, in clock ticks. The child of rungd is the upstream.
ticks() {
    local sum=0 stat process
    for process in "$1" $([ "$1" = "$pid_rung" ] || [ "$1" = "${pid_baseline:-}" ] || pgrep -P "$1" || true); do
        stat=$(sed 's/.*) //' "/proc/$process/stat")
        set -- $stat
        sum=$((sum + ${12} + ${13}))
    done
    echo "$sum"
}

run() { # label, pid, address, path
    local before after out
    wrk -t1 -c$connections -d1 -H 'Host: bench.test' "http://$3$4" >/dev/null
    before=$(ticks "$2")
    out=$(wrk -t1 -c$connections -d"$seconds" --latency -H 'Host: bench.test' "http://$3$4")
    after=$(ticks "$2")
    awk -v s="$seconds" -v t="$((after - before))" -v hz="$(getconf CLK_TCK)" '
        function ms(text) { return text ~ /us$/ ? text / 1000 : text ~ /ms$/ ? text + 0 : text * 1000 }
        /requests in/ { n = $1 }
        / 50%/ { p50 = ms($2) }
        / 99%/ { p99 = ms($2) }
        /Socket errors|Non-2xx/ { errors = 1 }
        END { print n / s, (t > 0 ? n * hz / t : 0), p50, p99, errors + 0 }' <<<"$out" >>"$dir/$1$4"
}

median() { # file, column
    awk -v column="$2" '{ print $column }' "$1" | sort -n | awk '{ v[NR] = $1 } END { print v[int((NR + 1) / 2)] }'
}

proxies="rung:$pid_rung:$node:8080 $baseline nginx-with-log:$pid_nginxlog:127.0.0.1:18084
    nginx:$pid_nginx:127.0.0.1:18081 haproxy:$pid_haproxy:127.0.0.1:18082"
for path in /small /large; do
    [ $path = /small ] && echo "body of 100 bytes" || echo "body of 1 MiB"
    for _ in $(seq "$rounds"); do
        for proxy in $proxies; do
            IFS=: read -r label pid address <<<"$proxy"
            mkdir -p "$dir/$label"
            run "$label" "$pid" "$address" $path
        done
    done
    printf "%-16s %10s %16s %10s %10s\n" proxy req/s req/CPU-second "p50 ms" "p99 ms"
    for proxy in $proxies; do
        label=${proxy%%:*}
        results="$dir/$label$path"
        printf "%-16s %10.0f %16.0f %10.2f %10.2f" "$label" "$(median "$results" 1)" \
            "$(median "$results" 2)" "$(median "$results" 3)" "$(median "$results" 4)"
        [ "$(awk '{ sum += $5 } END { print sum }' "$results")" = 0 ] || printf "  with errors"
        echo
    done
    echo
done
