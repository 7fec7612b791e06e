#!/usr/bin/env bash
# Installs the tools that build the documentation site into target/site-tools, unless they are there already.
#
# conda-forge has all native tools as binaries. Without micromamba, cargo compiles mdBook, which takes a few minutes,
# and Doxygen comes from Debian.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/site-tools")
mdbook=0.5.2 pdoc=16.0.0

scripts/setup.sh docs

if [[ ! -x $tools/native/bin/mdbook ]]; then
    if command -v micromamba >/dev/null; then
        micromamba create -q -y -p "$tools/native" --override-channels -c conda-forge "mdbook=$mdbook" doxygen
    else
        cargo install --locked --root "$tools/native" "mdbook@$mdbook"
    fi
fi

# pdoc imports the modules that it documents, so it needs the libraries that the adapters import.
[[ -x $tools/python/bin/python ]] || python3 -m venv "$tools/python"
"$tools/python/bin/python" -m pip install -q --disable-pip-version-check "pdoc==$pdoc" typing_extensions \
    httpx httpx2 requests django flask fastapi 'sqlalchemy[asyncio]'
