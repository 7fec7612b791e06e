#!/usr/bin/env bash
# Controls one test server. servers.sh creates DIR/NAME.start, .stop, .kill, .freeze and .thaw as links to this file.
#
# start    Starts the server on DIR/NAME.port and waits until it is ready. It writes DIR/NAME.pid and DIR/NAME.log.
# stop     Shuts the server down cleanly.
# kill     Sends SIGKILL to all of its processes. Redis, MariaDB and Postgres retain acknowledged writes.
# freeze   Suspends the server, so that its connections stay open but get no responses.
# thaw     Resumes a frozen server.
#
# Each action is synchronous and idempotent.
set -euo pipefail
PATH=$PATH:/usr/sbin # Debian installs mariadbd there, and only root has it on the PATH.
dir=$(cd "$(dirname "$0")" && pwd)
link=$(basename "$0")
name=${link%.*} action=${link##*.}
data=$dir/$name.data log=$dir/$name.log pid_file=$dir/$name.pid
port=$(<"$dir/$name.port")
as=() postgres='' # The command prefix that changes the user, and the directory of Postgres's programs.
# shellcheck disable=SC1091 # written by servers.sh
. "$dir/settings"
cd "$dir" # The servers' user may have no access to the caller's directory.

# state NAME prints the state of the server's process, such as R, S or T. It prints nothing after the process has exited.
state() {
    [[ -s $dir/$1.pid ]] && sed -n 's/^State:\t\([^ZX]\).*/\1/p' "/proc/$(<"$dir/$1.pid")/status" 2>/dev/null
}

running() { [[ -n $(state "$name") ]]; }

# signal_all SIGNAL signals the server and its children. The server is stopped first, so that it can't fork another child.
signal_all() {
    kill -STOP "$pid"
    mapfile -t all < <(echo "$pid" && pgrep -P "$pid")
    kill "-$1" "${all[@]}" 2>/dev/null
}

# await COMMAND... repeats the command until it succeeds.
await() {
    until "$@"; do
        ((SECONDS < 120)) || { echo "$link: timed out waiting for: $*" >&2 && return 1; }
        sleep 0.02
    done
}

# launch COMMAND... starts the server in a new session, so that Ctrl-C doesn't reach it.
launch() {
    setsid "${as[@]}" "$@" </dev/null >>"$log" 2>&1 &
    pid=$!
    echo "$pid" >"$pid_file"
}

launch_server() {
    # A test may have just killed the previous process, which can still hold the port.
    [[ ! -e $pid_file ]] || await gone "$(<"$pid_file")" || return
    case $name in
    postgres)
        [[ -e $data/PG_VERSION ]] || "${as[@]}" "$postgres/initdb" -D "$data" -U postgres --auth trust \
            -E UTF8 --locale C --no-sync >>"$log" 2>&1 || return
        # Shared memory is file-backed, so that a killed server leaks nothing in /dev/shm.
        launch "$postgres/postgres" -D "$data" -p "$port" -k "$dir" -c listen_addresses=127.0.0.1 \
            -c max_connections=300 -c dynamic_shared_memory_type=mmap
        ;;
    mysql)
        export TMPDIR=$dir # At startup, MariaDB deletes the temporary files of any server that shares this directory.
        [[ -e $data/mysql ]] || "${as[@]}" mariadb-install-db --no-defaults --datadir="$data" --auth-root-authentication-method=normal \
            --skip-test-db >>"$log" 2>&1 || return
        # The packet limit is MySQL's default. A test can pass more options in MARIADB_OPTIONS.
        # shellcheck disable=SC2086 # The options are split into words.
        launch mariadbd --no-defaults --datadir="$data" --port="$port" --socket="$dir/$name.socket" --bind-address=127.0.0.1 \
            --max-connections=300 --max-allowed-packet=64M ${MARIADB_OPTIONS:-}
        ;;
    redis*)
        local cluster=()
        [[ $name == redis ]] || cluster=(--cluster-enabled yes --cluster-node-timeout 5000)
        # With `appendfsync no`, Redis writes each command before it responds, so the command survives a kill. With
        # `everysec`, the write may be postponed during a sync. `always` is only needed to survive a power failure.
        # The allocator's background thread would use a whole core while a test has set the server's clock back.
        launch redis-server --port "$port" --bind 127.0.0.1 --dir "$data" --save '' --appendonly yes --appendfsync no \
            --jemalloc-bg-thread no "${cluster[@]}"
        ;;
    # The memory limit fits a million records, even if they are spread unevenly over the two servers.
    memcached*) launch memcached -l 127.0.0.1 -p "$port" -m 1024 ;;
    esac
}

# redis_replies TEXT COMMAND... succeeds if the reply to the command contains TEXT.
redis_replies() { [[ $(timeout 2 redis-cli -p "$port" "${@:2}" 2>/dev/null) == *"$1"* ]]; }

# A restarted node reports a healthy cluster after two seconds. It never does while another node is down, so that case
# doesn't wait.
joined() {
    local node
    [[ $name == redis-cluster-* && -e $dir/cluster.log ]] || return 0
    for node in redis-cluster-{1,2,3}; do
        [[ $(state "$node") == [RSD] ]] || return 0
    done
    redis_replies cluster_state:ok cluster info
}

# The readiness checks identify the process, because another server may have bound the port first.
ready_or_exited() {
    running || return 0
    case $name in
    postgres) "$postgres/pg_isready" -q -h "$dir" -p "$port" -U postgres ;;
    # Since version 11.4, the client rejects a server without TLS, or with a certificate that it cannot verify.
    mysql) timeout 5 mariadb --no-defaults --skip-ssl --socket="$dir/$name.socket" --user=root -e 'CREATE DATABASE IF NOT EXISTS onceflight' ;;
    redis*) redis_replies "process_id:$pid" info server && redis_replies PONG ping && joined ;;
    memcached*)
        exec 3<>"/dev/tcp/127.0.0.1/$port" && printf 'stats\r\n' >&3 && read -r -t 2 line <&3 &&
            [[ $line == "STAT pid $pid"* ]]
        ;;
    esac 2>/dev/null
}

# gone PID... succeeds once all threads have exited. A thread can outlive the main thread and keep the port open.
# shellcheck disable=SC2046 # The paths are split into words.
gone() { ! grep -qs $'^State:\t[^ZX]' $(printf '/proc/%s/task/*/status ' "$@"); }

pid=
! running || pid=$(<"$pid_file")
case $action in
start)
    trap : HUP INT TERM # An interrupted start could leave a server without a pid file.
    if ! { [[ -n $pid ]] || launch_server; } || ! await ready_or_exited || ! running; then
        tail -n 20 "$log" >&2
        echo "$link: FAILED" >&2
        exit 1
    fi
    ;;
stop)
    [[ -n $pid ]] || exit 0
    signal_all CONT
    if [[ $name == postgres ]]; then kill -INT "$pid"; else kill -TERM "$pid"; fi # On TERM, Postgres waits for its clients.
    await gone "$pid"
    rm "$pid_file"
    ;;
kill)
    if [[ -n $pid ]]; then
        signal_all KILL
        await gone "${all[@]}"
        rm "$pid_file"
    fi
    # Postgres removes its shared memory and pid file only when it restarts. It also refuses to restart while the old pid
    # belongs to a zombie, which some containers reap late.
    if [[ $name == postgres && -e $data/postmaster.pid ]]; then
        ipcrm -m "$(sed -n '7s/.* //p' "$data/postmaster.pid")" 2>/dev/null || true
        rm -f "$data/postmaster.pid" .s.PGSQL.*
    fi
    ;;
freeze) [[ -z $pid ]] || signal_all STOP ;;
thaw) [[ -z $pid ]] || signal_all CONT ;;
esac
