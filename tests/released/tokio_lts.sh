#!/usr/bin/env bash
# tokio_lts.sh VERSION: builds a program with the default features and that minor version of tokio.
# The program waits for a leader inside `spawn_local` and inside an ordinary task. It aborts on any
# panic, so a panic that the library would catch also fails the check.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src

cat >Cargo.toml <<END
[package]
name = "service"
edition = "2024"

[dependencies]
onceflight = { path = "$root" }
tokio = { version = "~${1:?which version of tokio?}", features = ["rt-multi-thread"] }

[profile.dev]
panic = "abort"
END

cat >src/main.rs <<'END'
use onceflight::{DedupTable, ErrorKind};
use std::{sync::Arc, time::Duration};

async fn follow(table: Arc<DedupTable<u8, u8>>) {
    let error = table.begin_timeout(&1, Duration::from_millis(20)).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Timeout);
}

fn main() {
    let table = Arc::new(DedupTable::new());
    let _lead = table.begin(&1).unwrap();
    let threaded = tokio::runtime::Builder::new_multi_thread().build().unwrap();
    let single = tokio::runtime::Builder::new_current_thread().build().unwrap();
    for runtime in [threaded, single] {
        tokio::task::LocalSet::new().block_on(&runtime, async {
            tokio::task::spawn_local(follow(table.clone())).await.unwrap();
            tokio::spawn(follow(table.clone())).await.unwrap();
        });
    }
}
END

cargo run --quiet
cargo tree --depth 1 --prefix none | grep "^tokio v$1\."
