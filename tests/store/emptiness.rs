//! Tests `is_empty`, on servers that no other test writes to.

use onceflight::store::{self, RecordKey};
use test_support::servers::Servers;
use test_support::temp_dir;

use crate::harness::{claim, soon};

fn is_empty_until_the_first_claim(url: &str) {
    let store = store::open(url).unwrap();
    assert!(store.is_empty(soon()).unwrap());
    let key = RecordKey::new("shop", "order 7").unwrap();
    assert!(store.read(&key, soon()).unwrap().is_none());
    assert!(store.is_empty(soon()).unwrap(), "a read stores nothing");

    let _ = store.claim(&key, &claim(), soon()).unwrap();
    assert!(!store::open(url).unwrap().is_empty(soon()).unwrap());
}

#[test]
fn sqlite() {
    let dir = temp_dir();
    is_empty_until_the_first_claim(&format!("sqlite:{}", dir.path().join("keys.db").display()));
}

#[test]
fn servers() {
    for kind in ["postgres", "mysql", "redis", "redis_cluster", "memcached"] {
        is_empty_until_the_first_claim(&Servers::start(kind, &[]).url);
    }
}
