#!/bin/sh
# Builds a Debian package of the program, the libraries and the headers: packaging/debian.sh BUILD_DIR [DIRECTORY]
#
# BUILD_DIR contains the output of `cargo build --release --features cli` and `make lib`. DIRECTORY defaults to BUILD_DIR.
# For a cross build, set CROSS_COMPILE (such as aarch64-linux-gnu-) and CARGO_BUILD_TARGET.
set -eu
[ $# -ge 1 ] || { sed -n 2,5p "$0" >&2 && exit 2; }
root=$(cd "$(dirname "$0")/.." && pwd)
from=$(cd "$1" && pwd)
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml" | head -n 1)
case ${CROSS_COMPILE:-} in
'') machine=$(dpkg --print-architecture) ;;
*) machine=$(dpkg-architecture --host-type "${CROSS_COMPILE%-}" --query DEB_HOST_ARCH 2>/dev/null) ;;
esac
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

chmod 755 "$work"
DESTDIR=$work LIBDIR=lib "$root/packaging/install.sh" /usr "$from"
# put MODE SOURCE DESTINATION: copies a file into the package, and creates its directories.
put() { install -D -m "$1" "$root/$2" "$work/$3"; }
"${CROSS_COMPILE:-}strip" --strip-unneeded -o "$work/program" "$from/onceflight"
install -D -m 755 "$work/program" "$work/usr/bin/onceflight"
rm "$work/program"
put 644 packaging/onceflight.service lib/systemd/system/onceflight.service
put 644 packaging/onceflight.socket lib/systemd/system/onceflight.socket
put 644 packaging/onceflight.default etc/default/onceflight
put 644 packaging/completion.bash usr/share/bash-completion/completions/onceflight
put 644 LICENSE-MIT usr/share/doc/onceflight/LICENSE-MIT
put 644 LICENSE-APACHE usr/share/doc/onceflight/LICENSE-APACHE
"$root/packaging/notices.py" "$work/usr/share/doc/onceflight/THIRD-PARTY-NOTICES.txt" \
    --package onceflight --package onceflight-c --features onceflight/cli
put 644 packaging/onceflight.1 usr/share/man/man1/onceflight.1
gzip -9n "$work/usr/share/man/man1/onceflight.1"

mkdir "$work/DEBIAN"
echo /etc/default/onceflight >"$work/DEBIAN/conffiles"
# The package requires the newest glibc symbol version that its binaries use.
libc=$(cat "$work/usr/bin/onceflight" "$work"/usr/lib/libonceflight.so.*.*.* | grep -ao 'GLIBC_[0-9.]*' | sed 's/.*_//' | sort -uV | tail -n 1)
cat >"$work/DEBIAN/control" <<END
Package: onceflight
Version: $version
Architecture: $machine
Maintainer: The onceflight developers <onceflight@localhost>
Depends: libc6 (>= $libc), libgcc-s1
Recommends: ca-certificates, tzdata
Installed-Size: $(du -sk "$work" | cut -f 1)
Section: net
Priority: optional
Description: makes commands, HTTP requests and calls run once
 A program that runs a job once on several machines, a proxy that executes a
 request with an Idempotency-Key once, and a library for C and C++ that does the
 same for any work.
END
dpkg-deb --root-owner-group --build "$work" "${2:-$from}/onceflight_${version}_$machine.deb"
