//! Effects of the library's dependencies on the program that links it.

use std::process::Command;

/// With two providers enabled, the program's own rustls connections would panic.
#[test]
fn tls_enables_no_rustls_provider() {
    let features = "--locked --package onceflight --features stores,tls,tower,ureq --edges normal";
    let mut tree = Command::new(env!("CARGO"));
    tree.current_dir(env!("CARGO_MANIFEST_DIR")).arg("tree").args(features.split(' '));
    let tree = tree.args("--invert rustls --depth 0 --format {f}".split(' ')).output().unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    assert_eq!(String::from_utf8_lossy(&tree.stdout).trim(), "std,tls12");
}
