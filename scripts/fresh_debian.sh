#!/usr/bin/env bash
# Runs a command in a clone of HEAD on a new, minimal Debian: fresh_debian.sh RELEASE COMMAND...
#
# The command runs as an ordinary user who has sudo, the host's Rust, gcc, make and git. The script itself needs root,
# debootstrap and a Debian mirror. It deletes the system afterwards.
set -euo pipefail
cd "$(dirname "$0")/.."
(($# >= 2)) || { echo "usage: fresh_debian.sh RELEASE COMMAND..." >&2 && exit 2; }
release=$1
shift
# /tmp may be in memory, or may forbid the setuid bit that sudo needs.
work=$(mktemp -d -p /var/tmp)
trap 'rm -rf --one-file-system "$work"' EXIT
system=$work/system

umask 022
debootstrap --variant=minbase --include=ca-certificates,gcc,git,libc6-dev,make,netbase,sudo "$release" "$system" \
    >"$work/output" 2>&1 || { tail "$work/output" && exit 1; }
[[ ! -L $system/proc ]] || rm "$system/proc" # In a container, debootstrap creates it as a symlink.
mkdir -p "$system/proc"
cp -a "$(rustc --print sysroot)/." "$system/opt/rust"

# The system shares the host's network, so it needs the same name resolution and certificate authorities.
certificates=/etc/ssl/host-certificates.crt
cp -L /etc/hosts /etc/resolv.conf "$system/etc"
cp -L "${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}" "$system$certificates"

chroot "$system" useradd --create-home --shell /bin/bash user
echo 'user ALL=(ALL) NOPASSWD: ALL' >"$system/etc/sudoers.d/user"
git clone --quiet --no-local . "$system/home/user/onceflight" # A local clone could refer to objects outside the system.
chroot "$system" chown -R user: /home/user

# enter SYSTEM VARIABLE=VALUE... COMMAND... uses pivot_root, because some tests create user namespaces, which the kernel
# refuses after chroot.
enter() {
    mount --bind "$1" "$1"
    cd "$1"
    mount -t proc proc proc
    mount --rbind /dev dev
    mount --rbind /sys sys
    pivot_root . mnt
    umount --lazy /mnt
    cd /home/user/onceflight
    setpriv --reuid user --regid user --init-groups env -i "${@:2}"
    exit # This keeps the shell as process 1, which has to reap the killed servers.
}
export -f enter
unshare --mount --pid --fork --kill-child bash -ec 'enter "$@"' bash "$system" \
    HOME=/home/user USER=user LANG=C.UTF-8 PATH=/opt/rust/bin:/usr/local/bin:/usr/bin \
    SSL_CERT_FILE=$certificates PIP_CERT=$certificates CARGO_HTTP_CAINFO=$certificates "$@"
