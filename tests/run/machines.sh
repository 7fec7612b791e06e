#!/usr/bin/env bash
# Tests docs/jobs/guide.md with real cron on two machines: machines.sh PROGRAM. It needs root, and takes two minutes.
#
# Each machine has its own network, host name, processes and home, in namespaces that end with this script.
set -euo pipefail
[[ $# == 1 ]] || { sed -n 2p "$0" >&2 && exit 2; }
[[ ${ONCEFLIGHT_TEST_UNSHARED:-} ]] || ONCEFLIGHT_TEST_UNSHARED=yes exec unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$@"
program=$(realpath "$1")
cd "$(dirname "$0")/../.."
. scripts/checks.sh
page=docs/jobs/guide.md
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"

await() {
    local end=$((SECONDS + 150))
    until "$@"; do ((SECONDS < end)) && sleep 0.1 || return; done
}

# Both machines use this Postgres server.
mount -t tmpfs none /run
ip link set lo up
ip link add bridge up type bridge
ip address add 10.0.0.1/24 dev bridge
postgres=$(dirname "$(readlink -f "$(command -v initdb || printf '%s\n' /usr/lib/postgresql/*/bin/initdb | sort -V | tail -n1)")")
install -d -o nobody "$work/postgres"
as_nobody() { env -C / setpriv --reuid nobody --regid nogroup --clear-groups "$@"; }
as_nobody "$postgres/initdb" -D "$work/postgres" -U jobs --auth trust --no-sync >/dev/null
echo 'host all all 10.0.0.0/24 trust' >>"$work/postgres/pg_hba.conf"
as_nobody "$postgres/pg_ctl" start -s -D "$work/postgres" -l "$work/postgres/log" -o "-k '' -h 10.0.0.1"
url=postgres://jobs@10.0.0.1/postgres

# The commands come from the manual, with the test's URL and paths, and a schedule of once a minute.
printf '#!/bin/sh\nhostname >>%s/runs\nsleep 2\necho report of $(hostname)\n' "$work" >"$work/report.sh"
chmod +x "$work/report.sh"
mkdir "$work/bin"
cp "$program" "$work/bin/onceflight"
keep_url=$(sed -n 's/^anna\$ \((umask\)/\1/p' $page | sed "s|postgres://[^']*|$url|")
trial=$(sed -n 's/^anna\$ \(.*--key trial\)/\1/p' $page)
line=$(sed -n "s|^0 3 \* \* \* /usr/bin/\(.*\) /opt/\(.*\)|* * * * * $work/bin/\1 $work/\2 >~/new 2>\&1; mv ~/new ~/printed|p" $page)

declare -A first
on() { nsenter --all --target "${first[$1]}" env -i HOME=/root PATH="$work/bin:/usr/bin:/usr/sbin" sh -c "$2"; }

# boot NAME NUMBER starts a machine. The host's cron jobs are hidden from it.
boot() {
    mkdir "$work/$1"
    unshare --net --mount --uts --pid --fork --mount-proc sh -ec "
        hostname $1
        mount --bind $work/$1 /root
        mount --bind /dev/null /etc/crontab
        for place in /run /etc/cron.d /var/spool/cron/crontabs; do mount -t tmpfs none \$place; done
        touch /root/up
        exec sleep infinity" &
    await test -e "$work/$1/up"
    first[$1]=$(pgrep -P $!)
    ip link add "$1" up master bridge type veth peer eth0 netns "${first[$1]}"
    on "$1" "ip address add 10.0.0.$2/24 dev eth0 && ip link set eth0 up && $keep_url"
}
boot anna 2
boot bert 3

check "the trial on the first machine" prints anna on anna "$trial"
check "the trial on the second machine" prints anna on bert "$trial"
for machine in anna bert; do on $machine "echo '$line' | crontab - && cron"; done
await test -e "$work/anna/printed" -a -e "$work/bert/printed"
check "cron runs it once" prints 1 grep -c . "$work/runs"
check "only the leader has output" prints "report of $(<"$work/runs")" cat "$work"/{anna,bert}/printed

# The leader loses its network connection, and regains it.
job='onceflight run --store-file ~/.onceflight-store --key cable --lease 3s -- sh -c "hostname; [ \$(hostname) = bert ] || sleep 600"'
on anna "$job >~/cable 2>&1; echo \$? >~/code" &
await grep -qs anna "$work/anna/cable"
ip link set anna down
check "the other machine takes over" prints bert on bert "$job 2>~/cable"
check "the takeover is reported" grep -q 'taking over' "$work/bert/cable"
ip link set anna up
await test -s "$work/anna/code"
check "the first machine stops its job" prints 123 cat "$work/anna/code"

# systemd reads the manual's units.
sed -n '/^```ini/,/^```$/p' docs/jobs/guide.md | sed "s|/usr/bin/|$work/bin/|" |
    awk -v to="$work" '/^# \/etc/ { sub(/.*\//, ""); file = to "/" $0; next } file && !/^```/ { print >file }'
check "the timer" prints '' sh -c "systemd-analyze verify $work/report.service $work/report.timer 2>&1"
report
