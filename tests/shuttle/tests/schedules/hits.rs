//! Hits under the shared lock. In models, every hit sets a hint, and every key follows the most
//! recent hint, so many hints are wrong.

use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::sync::Arc;

use onceflight::{DedupTable, ErrorKind};
use shuttle::sync::Barrier;

use crate::harness::{
    A, A2, B, Fixture, IdentityHasher, LONG_TTL, Observed, SECOND, check, threads,
};

/// Removing `A` moves `A2` to the position that the hint of `A` names.
#[test]
fn hit_races_with_a_move_of_its_response() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL).evict_by_popularity());
        let f = &fixture;
        assert_eq!(f.call(A, 1), Observed::Led);
        assert_eq!(f.call(A2, 2), Observed::Led);
        assert_eq!(f.call(A, 0), Observed::Replayed(1));
        threads(|s| {
            s.spawn(|| assert!(matches!(f.call(A, 3), Observed::Replayed(1) | Observed::Led)));
            s.spawn(|| assert_eq!(f.call(A2, 4), Observed::Replayed(2)));
            assert!(f.table.forget(&A).unwrap());
        });
        assert!(matches!(f.call(A, 5), Observed::Replayed(3) | Observed::Led));
        fixture.assert_quiescent(&[A, A2]);
        fixture.assert_no_leak();
    });
}

/// An expired response is not replayed, whether or not the sweep has removed it.
#[test]
fn hit_races_with_expiry() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(SECOND));
        let f = &fixture;
        assert_eq!(f.call(A, 1), Observed::Led);
        assert_eq!(f.call(A, 0), Observed::Replayed(1));
        onceflight::model::advance(2 * SECOND);
        threads(|s| {
            s.spawn(|| f.table.tick());
            assert_eq!(f.call(A, 2), Observed::Led);
        });
        fixture.assert_quiescent(&[A]);
        fixture.assert_no_leak();
    });
}

/// `close` empties the shards one at a time, but `get` fails for all keys from the same moment.
#[test]
fn no_hit_follows_a_closed_error() {
    check(|| {
        let fixture = Fixture::new(|table| table.completed_ttl(LONG_TTL));
        let f = &fixture;
        assert_eq!(f.call(B, 1), Observed::Led);
        assert_eq!(f.call(B, 0), Observed::Replayed(1));
        threads(|s| {
            s.spawn(|| f.table.close());
            if f.table.get(&A).is_err() {
                assert_eq!(f.table.get(&B).unwrap_err().kind(), ErrorKind::Closed);
            }
        });
        fixture.assert_empty();
    });
}

/// Both hits wait for each other in `Eq`, which would deadlock under an exclusive lock.
#[test]
fn hits_overlap() {
    check(|| {
        let builder = DedupTable::<BarrierKey, u64>::builder().completed_ttl(LONG_TTL);
        let table = builder.hasher(BuildHasherDefault::<IdentityHasher>::default()).build();
        table.insert(&BarrierKey(None), 1).unwrap();
        assert_eq!(table.get(&BarrierKey(None)).unwrap(), Some(1));
        let key = BarrierKey(Some(Arc::new(Barrier::new(2))));
        threads(|s| {
            s.spawn(|| assert_eq!(table.run(&key, || 2).unwrap().value, 1));
            assert_eq!(table.request(&key).timeout(SECOND).run(|| 3).unwrap().value, 1);
        });
    });
}

/// All of these keys are equal. Comparing one that has a barrier waits at that barrier.
#[derive(Clone)]
struct BarrierKey(Option<Arc<Barrier>>);

impl PartialEq for BarrierKey {
    fn eq(&self, other: &Self) -> bool {
        if let Some(barrier) = self.0.as_ref().or(other.0.as_ref()) {
            barrier.wait();
        }
        true
    }
}

impl Eq for BarrierKey {}

impl Hash for BarrierKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        A.hash(state);
    }
}
