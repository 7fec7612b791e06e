//! The program whose size `scripts/footprint.sh` measures. For each of its table types, it builds a
//! bounded cache and loads one key.

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

const CAPACITY: u16 = 1000;
const TTL: Duration = Duration::from_secs(60);

/// A key or a value. The types differ in size, so that the compiler cannot merge their code.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Record<const N: usize> {
    name: String,
    fields: [u64; N],
}

fn main() {
    check::<1>();
    #[cfg(feature = "three-types")]
    {
        check::<2>();
        check::<3>();
    }
}

fn check<const N: usize>() {
    let key = black_box(Record { name: "name".to_owned(), fields: [7; N] });
    assert!(*load(&key) == key);
}

#[cfg(feature = "onceflight")]
fn load<const N: usize>(key: &Record<N>) -> Arc<Record<N>> {
    let table = onceflight::DedupTable::<Record<N>, _>::builder()
        .completed_ttl(TTL)
        .max_completed(CAPACITY.into())
        .build();
    black_box(&table).run(key, || Arc::new(key.clone())).unwrap().value
}

#[cfg(feature = "moka")]
fn load<const N: usize>(key: &Record<N>) -> Arc<Record<N>> {
    let cache = moka::sync::Cache::<Record<N>, _>::builder()
        .time_to_live(TTL)
        .max_capacity(CAPACITY.into())
        .build();
    black_box(&cache).get_with_by_ref(key, || Arc::new(key.clone()))
}
