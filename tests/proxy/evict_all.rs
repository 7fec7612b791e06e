//! `evict --all`: all keys of one scope.

use std::process::Command;

use onceflight::{IdempotencyTable, Response};

#[test]
fn all_keys_of_a_scope_are_evicted_and_no_others() {
    let directory = std::env::temp_dir().join(format!("onceflight-tenants-{}", std::process::id()));
    std::fs::create_dir_all(&directory).unwrap();
    let store = format!("sqlite:{}/keys.db", directory.display());
    let table = IdempotencyTable::open(&store).unwrap();
    for (scope, key) in [("ada", "1"), ("ada", "2"), ("bob", "1"), ("", "1")] {
        table.request(key).scope(scope).run(|| Response::new(201, b"paid")).unwrap();
    }
    let evict = |flags: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_onceflight"));
        let output =
            command.args(["evict", "--store", &store, "--all"]).args(flags).output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    for flags in [&[][..], &["--scope", "bob", "--key", "1"], &["--path", "/"]] {
        assert_eq!(evict(flags).0, Some(2), "{flags:?}");
    }
    assert_eq!(evict(&["--scope", r"\x62ob"]), (Some(0), "0 evicted\n".into()));
    assert_eq!(evict(&["--scope", "ada"]), (Some(0), "2 evicted\n".into()));
    assert_eq!(["ada", "bob", ""].map(|it| table.list_scope(it, 9).unwrap().len()), [0, 1, 1]);
    drop(table);
    std::fs::remove_dir_all(directory).unwrap();
}
