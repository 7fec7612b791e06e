#!/usr/bin/env bash
# Tests that servers.sh cleans up however it exits, and that the actions of server.sh work in any order.
# tests/crash/outages.rs tests how the stores behave during those actions.
set -euo pipefail
servers=$(realpath "$(dirname "$0")")/servers.sh
unset "${!ONCEFLIGHT_TEST_@}"

# Every server's directory is below this one, so that leaked files and processes can be found.
work=$(mktemp -d)
chmod 711 "$work"
trap '[[ -z ${ONCEFLIGHT_TEST_SERVERS:-} ]] || "$servers" stop "$ONCEFLIGHT_TEST_SERVERS"; rm -rf "$work"' EXIT
export TMPDIR=$work
mkfifo "$work/up"

# shellcheck source=scripts/checks.sh
. "$(dirname "$servers")/checks.sh"
nothing_left() {
    local directories
    directories=$(readlink /proc/[0-9]*/cwd || true) # A process may exit during the scan.
    ! compgen -G "$work/onceflight.*" && ! grep "^$work" <<<"$directories"
}

# exits CODE COMMAND... succeeds if the command exits with CODE.
exits() {
    local code=0
    "${@:2}" || code=$?
    ((code == $1))
}

eval "$("$servers" start)"
check "Postgres syncs, and accepts 200 connections" prints "on|UTF8|t" psql -qAtX "$ONCEFLIGHT_TEST_POSTGRES" -c "
    select current_setting('fsync'), current_setting('server_encoding'), current_setting('max_connections')::int >= 200"
check "a nested run reuses the servers" prints "$ONCEFLIGHT_TEST_SERVERS" \
    "$servers" run printenv ONCEFLIGHT_TEST_SERVERS
for server in postgres mysql redis redis-cluster-2 memcached-1; do
    for action in start freeze freeze stop stop thaw start freeze kill kill freeze start thaw; do
        check "$server: $action" "$ONCEFLIGHT_TEST_SERVERS/$server.$action"
    done
done
check "stop" "$servers" stop "$ONCEFLIGHT_TEST_SERVERS"
check "nothing is left after stop" nothing_left
unset "${!ONCEFLIGHT_TEST_@}"

check "the exit code is the command's" exits 7 "$servers" run bash -c 'exit 7'
check "nothing is left after a run" nothing_left
check "a missing command exits with 127" exits 127 "$servers" run /nowhere/command
check "the input is the command's" prints word "$servers" run cat <<<word
"$servers" run true &
check "two runs can overlap" "$servers" run true
check "two runs can overlap" wait $!

# signalled SIGNAL CODE signals a run while its command is running, and expects that exit code.
signalled() {
    set -m # Without job control, a background job ignores SIGINT.
    (
        cd "$work"
        # This script may have inherited ignored signals, for example from nohup.
        exec env --default-signal=HUP,INT,TERM "$servers" run bash -c "echo up >up; sleep 1000 & wait"
    ) &
    set +m
    read -r <"$work/up"
    kill "-$1" $!
    exits "$2" wait $!
}
for signal in HUP:129 INT:130 TERM:143; do
    check "exits on $signal" signalled "${signal%:*}" "${signal#*:}"
    check "nothing is left after $signal" nothing_left
done

"$servers" run true &
until compgen -G "$work/onceflight.*/*.pid" >/dev/null; do sleep 0.01; done
kill -TERM $!
check "exits on TERM during startup" exits 143 wait $!
check "nothing is left after an interrupted startup" nothing_left

report
