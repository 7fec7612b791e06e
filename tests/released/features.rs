//! Every released Cargo feature exists, and still enables the features that it enabled.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::process::Command;

use serde_json::Value;

const RELEASED: [(&str, &[&str]); 20] = [
    ("default", &["tokio"]),
    ("tokio", &[]),
    ("rayon", &[]),
    ("capi", &["capi-core", "http"]),
    ("capi-core", &[]),
    ("header", &[]),
    ("store", &[]),
    ("sqlite", &["store"]),
    ("postgres", &["servers"]),
    ("mysql", &["servers"]),
    ("redis", &["servers"]),
    ("memcached", &["servers"]),
    ("servers", &["store"]),
    ("stores", &["sqlite", "postgres", "mysql", "redis", "memcached"]),
    ("tls", &["store"]),
    ("http", &["store"]),
    ("tower", &["http"]),
    ("telemetry", &["tower"]),
    ("ureq", &[]),
    ("cli", &["http", "stores", "tls", "tower"]),
];

#[test]
fn every_feature_keeps_its_implied_features() {
    // A test that was cross-compiled for Wine cannot read the output of the host's Cargo.
    if cfg!(windows) && env!("CARGO").starts_with('/') {
        return writeln!(io::stderr(), "features SKIPPED: Cargo is not a Windows program").unwrap();
    }
    let mut command = Command::new(env!("CARGO"));
    command.args(["metadata", "--no-deps", "--offline", "--format-version=1"]);
    let output = command.current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let mut packages = metadata["packages"].as_array().expect("a list").iter();
    let features = &packages.find(|it| it["name"] == "onceflight").expect("the crate")["features"];

    for (feature, implied) in RELEASED {
        assert!(features[feature].is_array(), "the feature {feature} is missing");
        let (mut enabled, mut pending) = (BTreeSet::new(), vec![feature]);
        while let Some(next) = pending.pop() {
            if enabled.insert(next) {
                let direct = features[next].as_array().into_iter().flatten();
                pending.extend(direct.filter_map(Value::as_str));
            }
        }
        for other in implied {
            assert!(enabled.contains(other), "the feature {feature} no longer enables {other}");
        }
    }
}
