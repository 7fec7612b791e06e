#!/usr/bin/env bash
# Installs and runs the artifacts of `make dist` on a fresh Debian system: packaging/dist_test.sh DIRECTORY
#
# It needs root, debootstrap and a Debian mirror. Artifacts for another architecture are unpacked into a system of that
# architecture, and run with qemu-user.
set -euo pipefail
[[ $# == 1 ]] || { sed -n 2,5p "$0" >&2 && exit 2; }
dist=$(cd "$1" && pwd)
cd "$(dirname "$0")/.."
. scripts/checks.sh
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
cat >"$work/user.c" <<'END'
#include <onceflight.h>
#include <stdio.h>

int main(void) {
    onceflight_table *table;
    if (onceflight_table_open("sqlite:/tmp/c.db", NULL, &table) != ONCEFLIGHT_OK) return 1;
    puts("opened");
    return 0;
}
END
python='from onceflight import Table
print(*(Table("sqlite:/tmp/python.db").run("key", lambda: word) for word in ("first", "second")))'

# new_system ARCH: bootstraps a system unless it exists, and sets `root` and `emulator`.
new_system() {
    local package debian=${1/x86_64/amd64}
    root=$work/$1 emulator=()
    [[ $1 == "$(uname -m)" ]] || emulator=(/qemu)
    [[ ! -e $root ]] || return 0
    debootstrap --variant=minbase --arch="${debian/aarch64/arm64}" --include=python3-venv ${emulator:+--foreign} bookworm "$root" >/dev/null
    if [[ ${emulator:-} ]]; then
        for package in "$root"/var/cache/apt/archives/*python3*.deb "$root"/var/cache/apt/archives/lib*.deb; do unpack "$package"; done
        cp "$(command -v "qemu-$1-static")" "$root/qemu"
        [[ ! -L $root/proc ]] || rm "$root/proc" # In a container, debootstrap creates it as a symlink.
        mkdir -p "$root"/{opt,proc,root,tmp}
    fi
    cp -r "$dist" "$root/dist"
}

unpack() { dpkg-deb --fsys-tarfile "$1" | tar -x --keep-directory-symlink -C "$root"; }

inside() {
    env -i HOME=/root PATH=/usr/sbin:/usr/bin unshare --mount --pid --fork --mount-proc="$root/proc" \
        chroot "$root" "${emulator[@]}" "$@" </dev/null
}

# runs_once PROGRAM: checks that a second command gets the output of the first one.
runs_once() {
    local word
    for word in first second; do prints first inside "$1" run --key "$1" -- "${emulator[@]}" /bin/echo "$word" || return; done
}

install_package() { if [[ ${emulator:-} ]]; then unpack "$root$1"; else inside dpkg --install "$1"; fi; }

install_wheel() {
    if [[ ${emulator:-} ]]; then
        python3 -m zipfile -e "$root$1" "$root/usr/lib/python3/dist-packages" && ln -s usr "$root/venv"
    else
        inside python3 -m venv /venv && inside /venv/bin/pip install --no-index "$1"
    fi
}

# c_program PREFIX FLAG...: builds a C program on the host, which has the compiler, and runs it in the new system.
c_program() {
    "$arch-linux-gnu-gcc" -I"$root$1/include" "$work/user.c" -o "$root/user" -L"$root$1/lib" -Wl,-rpath,"$1/lib" "${@:2}" &&
        prints opened inside /user
}

# lists_crates DIRECTORY CRATE...: checks that the licence notices in the new system name these crates.
lists_crates() {
    local crate
    for crate in "${@:2}"; do grep "^$crate [0-9.]*: " "$root$1/THIRD-PARTY-NOTICES.txt" || return; done
}

check checksums env -C "$dist" sha256sum --check SHA256SUMS
for archive in "$dist"/*.tar.gz; do
    name=$(basename "$archive" .tar.gz)
    target=${name#onceflight-*-}
    arch=${target%%-*}
    new_system "$arch"
    tar -xzf "$archive" -C "$root/opt"
    check "$target notices" lists_crates "/opt/$name/share/doc/onceflight" hyper ring
    check "$target run" runs_once "/opt/$name/bin/onceflight"
    check "$target proxy" inside "/opt/$name/bin/onceflight" proxy --demo-exit
    [[ $target == *-gnu ]] || continue
    check "$target headers" diff --exclude=tsan.supp include "$root/opt/$name/include"
    check "$target shared library" c_program "/opt/$name" -lonceflight
    # shellcheck disable=SC2046 # Each flag is a separate word.
    check "$target static library" c_program "/opt/$name" -l:libonceflight.a $(cat packaging/static-libs)
    debian=${arch/x86_64/amd64}
    check "$target package" install_package "/dist/$(basename "$dist"/*_"${debian/aarch64/arm64}".deb)"
    check "$target package's notices" lists_crates /usr/share/doc/onceflight hyper ring
    check "$target package's program" runs_once /usr/bin/onceflight
    check "$target package's headers" ls "$root"/usr/include/onceflight{.hpp,-async.hpp,-asio.hpp}
    check "$target package's library" c_program /usr -lonceflight
    check "$target wheel" install_wheel "/dist/$(basename "$dist"/*manylinux*_"$arch".whl)"
    check "$target wheel's notices" lists_crates "$(cd "$root" && find . -type d -path '*/onceflight/_lib' -printf '/%P')" ring
    check "$target wheel's package" prints 'first first' inside /venv/bin/python3 -c "$python"
done
report
