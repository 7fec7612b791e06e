#!/usr/bin/env bash
# Runs private servers on loopback for the store tests: Postgres, MariaDB, Redis, a Redis cluster and memcached.
#
# servers.sh run COMMAND...   Starts the servers, runs the command, stops them, and exits with the command's status.
#                             A nested call reuses the servers of the outer one.
# servers.sh start [KIND...]  Starts the servers and prints the variables below: eval "$(scripts/servers.sh start)"
#                             The kinds are postgres, mysql, redis, redis-cluster and memcached; the default is all.
# servers.sh stop DIRECTORY   Stops the servers of that directory, and removes it.
#
# ONCEFLIGHT_TEST_POSTGRES         postgres://…
# ONCEFLIGHT_TEST_MYSQL            mysql://…
# ONCEFLIGHT_TEST_REDIS            redis://…
# ONCEFLIGHT_TEST_REDIS_CLUSTER    redis-cluster://HOST:PORT,HOST:PORT,HOST:PORT
# ONCEFLIGHT_TEST_MEMCACHED        memcached://HOST:PORT,HOST:PORT
# ONCEFLIGHT_TEST_SERVERS          The directory with NAME.start, .stop, .kill, .freeze and .thaw (see server.sh). NAME
#                                  is postgres, mysql, redis, redis-cluster-1 to -3, memcached-1 or memcached-2.
set -euo pipefail
PATH=$PATH:/usr/sbin # Debian installs mariadbd there, and only root has it on the PATH.
scripts=$(cd "$(dirname "$0")" && pwd)
kinds=(postgres mysql redis redis-cluster memcached)
dir='' command='' # The directory and the process group that `finish` cleans up.

# members KIND prints the names of that kind's servers.
members() {
    case $1 in
    redis-cluster) echo redis-cluster-{1,2,3} ;;
    memcached) echo memcached-{1,2} ;;
    *) echo "$1" ;;
    esac
}

# free_ports prints unused ports below the ephemeral range. Within that range, a client of a stopped server could be
# assigned the server's port and prevent its restart. A Redis cluster node also needs the port that is 10000 higher.
# `start` retries if another process binds a port first.
free_ports() {
    local port listeners hex
    listeners=$(awk 'FNR == 1 { next } $4 != "0A" { nextfile } { print $2 }' /proc/net/tcp*) # Listeners come first.
    for port in $(shuf -n 20 -i 10000-19999); do
        printf -v hex ':%04X|:%04X' "$port" $((port + 10000))
        [[ $listeners =~ $hex ]] || echo "$port"
    done
}

# prepare creates the directory that server.sh works in, and sets `dir`.
prepare() {
    local initdb program postgres ports kind server action user=''
    local -a as=() # Postgres, MariaDB and memcached refuse to run as root.
    initdb=$(command -v initdb || printf '%s\n' /usr/lib/postgresql/*/bin/initdb | sort -V | tail -n1)
    for program in "$initdb" mariadbd mariadb-install-db mariadb redis-server redis-cli memcached pgrep; do
        command -v "$program" >/dev/null || { echo "servers: $program was not found; run scripts/setup.sh" >&2 && exit 1; }
    done
    postgres=$(dirname "$(readlink -f "$initdb")") # Debian keeps these programs off the PATH.
    if ((EUID == 0)); then
        user=nobody
        ! id postgres >/dev/null 2>&1 || user=postgres
        as=(setpriv --reuid "$user" --regid "$(id -g "$user")" --init-groups)
    fi
    dir=$(mktemp -d "${TMPDIR:-/tmp}/onceflight.XXXXXX")
    cp "$scripts/server.sh" "$dir/control"
    declare -p as postgres >"$dir/settings"
    mapfile -t ports < <(free_ports)
    for server in $(for kind in "${kinds[@]}"; do members "$kind"; done); do
        echo "${ports[-1]}" >"$dir/$server.port"
        unset 'ports[-1]'
        mkdir -m 700 "$dir/$server.data"
        for action in start stop kill freeze thaw; do ln -s control "$dir/$server.$action"; done
    done
    [[ -z $user ]] || chown "$user" "$dir" "$dir"/*.data
}

# addresses KIND prints HOST:PORT,HOST:PORT,...
addresses() {
    local server all=
    for server in $(members "$1"); do all+=,127.0.0.1:$(<"$dir/$server.port"); done
    echo "${all#,}"
}

environment() {
    local kind name url
    for kind in "${kinds[@]}"; do
        name=${kind//-/_}
        url=$kind://$(addresses "$kind")
        [[ $kind != postgres ]] || url=postgres://postgres@${url#*//}/postgres
        [[ $kind != mysql ]] || url=mysql://root@${url#*//}/onceflight
        echo "export ONCEFLIGHT_TEST_${name^^}=$url"
    done
    echo "export ONCEFLIGHT_TEST_SERVERS=${dir@Q}"
    echo "export PGPASSFILE=${dir@Q}/passwords" # The file doesn't exist, so the tests can't read the user's passwords.
}

# kill_all skips a clean shutdown, because the data is deleted anyway.
kill_all() {
    local server
    [[ -n $dir ]] || return 0
    for server in "$dir"/*.kill; do "$server" & done
    wait
    rm -rf "$dir"
    dir=
}

start_kind() {
    local server
    for server in $(members "$1"); do "$dir/$server.start" || return; done
    if [[ $1 == redis-cluster && ! -e $dir/cluster.log ]]; then
        # shellcheck disable=SC2046 # The addresses are split into words.
        redis-cli --cluster create $(addresses "$1" | tr , ' ') --cluster-yes >"$dir/cluster.log" || return
        start_kind "$1" # This waits until every node has joined the cluster.
    fi
}

start() {
    local attempt kind job jobs failed
    for attempt in 1 2 3; do
        prepare
        jobs=() failed=
        for kind in "${kinds[@]}"; do start_kind "$kind" & jobs+=($!); done
        for job in "${jobs[@]}"; do wait "$job" || failed=yes; done
        [[ $failed ]] || return 0
        grep -qis 'address already in use' "$dir"/*.log || break
        kill_all
    done
    echo "servers: failed to start, after $attempt of 3 attempts" >&2
    exit 1
}

# finish is the exit handler. A command that is still running has five seconds to exit before it is killed.
finish() {
    trap '' HUP INT TERM
    if [[ -n $command ]]; then
        kill -TERM -- "-$command" 2>/dev/null || true
        local deadline=$((SECONDS + 5))
        while kill -0 -- "-$command" 2>/dev/null && ((SECONDS < deadline)); do sleep 0.05; done
        kill -KILL -- "-$command" 2>/dev/null || true
    fi
    wait # Some servers may still be starting.
    kill_all
}

run() {
    local code=0
    start
    eval "$(environment)"
    set -m # The command gets its own process group, so that `finish` can signal its children too.
    "$@" <&0 &
    command=$!
    set +m
    wait "$command" || code=$?
    command=
    exit "$code"
}

usage() {
    sed -n '2,/^set /s/^# \?//p' "$scripts/servers.sh" >&2
    exit 2
}

trap finish EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM
case ${1:-}:$# in
run:1) usage ;;
run:*)
    shift
    # shellcheck disable=SC2046 # One live server is enough, because a test may have stopped the others.
    if kill -0 $(cat "${ONCEFLIGHT_TEST_SERVERS:-/nowhere}"/*.pid 2>/dev/null) 2>/dev/null; then exec "$@"; fi
    run "$@"
    ;;
start:*)
    shift
    for kind; do [[ " ${kinds[*]} " == *" $kind "* ]] || usage; done
    (($# == 0)) || kinds=("$@")
    start
    environment
    dir=
    ;;
stop:2)
    [[ -e $2/control ]] || { echo "servers: $2 was not created by this script" >&2 && exit 2; }
    dir=$2
    ;;
*) usage ;;
esac
