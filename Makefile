# make help      this list
# make lib       the C libraries, shared and static, in target/release
# make header    include/onceflight.h anew from src/ffi
# make install   headers, libraries, pkg-config and CMake files into PREFIX (/usr/local), under DESTDIR if given
# make wheel     the Python wheel, in python/dist
# make package   a Debian package of the program, the libraries and the headers, in target/release
# make dist      what a release has, in target/dist: archives, Debian packages, wheels, checksums; TARGETS names Rust's targets
# make test      every test that a change must pass; installs what is missing, and runs private servers
# make sanitize  ThreadSanitizer, AddressSanitizer, and the bounds of instructions and allocations
# make verify    the same, and the controls whose source or test differs from BASE (HEAD~1)
# make nightly   everything else but a soak: an hour or two
# make soak      all controls, and the long random runs; scripts/suites.py says how much of each
# make clean     everything that was built

PREFIX ?= /usr/local
DESTDIR ?=
CARGO ?= cargo
TARGET = $(or $(CARGO_TARGET_DIR),target)
export BASE ?= HEAD~1

help:
	@sed -n '/^#/!q; s/^# //p' Makefile

lib:
	$(CARGO) build --release --package onceflight-c

header:
	ONCEFLIGHT_HEADER_DIR='$(CURDIR)/include' $(CARGO) check --locked --no-default-features --features header

# Root often has no cargo, as under sudo. Then this installs what `make lib` has built.
install:
	@if command -v $(CARGO) >/dev/null; then $(MAKE) lib; else test -e '$(TARGET)/release/libonceflight.so' || \
	    { echo 'onceflight: no cargo here, and nothing built: run `make lib` first' >&2; exit 1; }; fi
	DESTDIR='$(DESTDIR)' packaging/install.sh '$(PREFIX)' '$(TARGET)/release'

wheel: lib
	ONCEFLIGHT_LIBRARY='$(abspath $(TARGET))/release/libonceflight.so' sh python/build_wheel.sh

package: lib
	$(CARGO) build --release --features cli --bin onceflight
	packaging/debian.sh '$(TARGET)/release'

dist:
	CARGO='$(CARGO)' packaging/dist.sh $(TARGETS)

test sanitize verify nightly soak:
	scripts/setup.sh $@
	scripts/servers.sh run scripts/suite.py $@

clean:
	$(CARGO) clean
	rm -rf python/dist

.PHONY: help lib header install wheel package dist test sanitize verify nightly soak clean
