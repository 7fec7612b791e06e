//! What the library changes in the program around it.

use std::process::Command;

/// Catches a program whose own connections panic, since rustls has two providers.
#[test]
fn tls_turns_on_no_provider_in_rustls() {
    let features = "--locked --package onceflight --features stores,tls,tower,ureq --edges normal";
    let mut tree = Command::new(env!("CARGO"));
    tree.current_dir(env!("CARGO_MANIFEST_DIR")).arg("tree").args(features.split(' '));
    let tree = tree.args("--invert rustls --depth 0 --format {f}".split(' ')).output().unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    assert_eq!(String::from_utf8_lossy(&tree.stdout).trim(), "std,tls12");
}
