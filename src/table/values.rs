//! Keys and values of any Rust types.

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::sync::Arc;

use super::begin::{Arrived, Query};
use super::entry::StoredKey;
use super::flight::LeadId;
use super::settle::Completion;
use super::shared::SharedValue;
use super::table::MemoryTable;
use crate::error::Error;
use crate::platform::clock::Span;

/// What can be a key: any owned type that can be compared and shared between threads. Its `Eq` must not call the table, because
/// other callers may wait until it returns. Keys are compared whole: two with the same hash are two keys.
///
/// ```
/// use onceflight::DedupTable;
///
/// #[derive(Clone, PartialEq, Eq, Hash)]
/// enum Page {
///     Home,
///     User(u64),
/// }
/// let table: DedupTable<Page, String> = DedupTable::new();
/// assert_eq!(table.run(&Page::User(7), || "Ada".into())?.value, "Ada");
/// # let _ = Page::Home;
/// # Ok::<(), onceflight::Error>(())
/// ```
pub trait Key: Eq + Send + Sync + 'static {}
impl<T: Eq + Send + Sync + 'static> Key for T {}

/// What can be a value: any owned type that can be shared between threads. Callers get clones of it, so put a large one into an `Arc`.
///
/// ```
/// use onceflight::DedupTable;
/// use std::sync::Arc;
///
/// let table: DedupTable<String, Arc<Vec<u8>>> = DedupTable::new();
/// assert_eq!(table.run("page", || Arc::new(vec![0; 1 << 20]))?.value.len(), 1 << 20);
/// # Ok::<(), onceflight::Error>(())
/// ```
pub trait Value: Send + Sync + 'static {}
impl<T: Send + Sync + 'static> Value for T {}

/// A key in the table. It moves into an `Arc` only when code of a user has to see it with nothing locked, which is a weigher, or
/// when followers begin again with it.
#[derive(Default)]
pub(crate) enum TypedKey<K> {
    #[default]
    None,
    Own(Words<K>),
    Shared(Arc<K>),
}

/// What begins with a whole word. A key of bytes would stand one byte after it, and a processor that reads other words than those that
/// it has just written waits until they have reached the cache.
#[repr(align(8))]
pub(crate) struct Words<K>(K);

impl<K> TypedKey<K> {
    #[inline(always)]
    pub fn get(&self) -> Option<&K> {
        match self {
            Self::None => None,
            Self::Own(Words(key)) => Some(key),
            Self::Shared(key) => Some(key),
        }
    }
}

impl<K: Eq> PartialEq for TypedKey<K> {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get()
    }
}

impl<K: Eq> Eq for TypedKey<K> {}

impl<K: Key> StoredKey for TypedKey<K> {
    fn share(&mut self) -> Self {
        let key = match std::mem::take(self) {
            Self::None => return Self::None,
            Self::Own(Words(key)) => Arc::new(key),
            Self::Shared(key) => key,
        };
        *self = Self::Shared(Arc::clone(&key));
        Self::Shared(key)
    }

    fn shared(&self) -> Self {
        match self {
            Self::Shared(key) => Self::Shared(Arc::clone(key)),
            Self::None | Self::Own(_) => unreachable!("`share` returns a key in an `Arc`"),
        }
    }

    fn weight(&self) -> usize {
        0
    }

    #[inline(always)]
    fn owns_nothing(&self) -> bool {
        !std::mem::needs_drop::<K>() && !matches!(self, Self::Shared(_))
    }
}

/// A borrowed key, and its hash.
pub(crate) struct Borrowed<'a, K, Q: ?Sized> {
    pub key: &'a Q,
    pub hash: u64,
    pub stored: PhantomData<fn() -> K>,
}

impl<K, Q: ?Sized> Clone for Borrowed<'_, K, Q> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<K, Q: ?Sized> Copy for Borrowed<'_, K, Q> {}

impl<K, Q> Query<TypedKey<K>> for Borrowed<'_, K, Q>
where
    K: Key + Borrow<Q>,
    Q: Eq + ToOwned + ?Sized,
    Q::Owned: Into<K>,
{
    #[inline(always)]
    fn hash(&self) -> u64 {
        self.hash
    }

    #[inline(always)]
    fn is(&self, key: &TypedKey<K>) -> bool {
        key.get().is_some_and(|key| key.borrow() == self.key)
    }

    const RUNS_USER_CODE: bool = true;

    /// A key without a destructor owns nothing.
    #[inline(always)]
    fn is_cheap(&self) -> bool {
        !std::mem::needs_drop::<K>() && size_of::<K>() <= 64
    }

    #[inline(always)]
    fn to_key(&self) -> TypedKey<K> {
        TypedKey::Own(Words(self.key.to_owned().into()))
    }
}

type UserWeigher<K, V> = Arc<dyn Fn(&K, &V) -> usize + Send + Sync>;
type UserRetain<V> = Arc<dyn Fn(&V) -> bool + Send + Sync>;

/// What a user wants to decide about the responses of a table.
pub(crate) struct Hooks<K, V> {
    /// `None`: responses weigh nothing, and only their number is limited.
    pub weigher: Option<UserWeigher<K, V>>,
    pub retain: Option<UserRetain<V>>,
}

impl<K, V> Default for Hooks<K, V> {
    fn default() -> Self {
        Self { weigher: None, retain: None }
    }
}

impl<K, V> Clone for Hooks<K, V> {
    fn clone(&self) -> Self {
        Self { weigher: self.weigher.clone(), retain: self.retain.clone() }
    }
}

impl<K, V> Hooks<K, V> {
    #[inline(always)]
    pub fn are_unset(&self) -> bool {
        self.weigher.is_none() && self.retain.is_none()
    }
}

pub(crate) type ValueTable<K, V> = MemoryTable<TypedKey<K>, SharedValue<V>>;

impl<V: Clone + 'static> Arrived<SharedValue<V>> {
    /// With a clone of the value, which is code of a user: nothing may be locked.
    #[inline(always)]
    pub fn with_value(self) -> Arrived<V> {
        match self {
            Self::Lead(granted) => Arrived::Lead(granted),
            Self::Shared(value) => Arrived::Shared(value.into_value()),
            Self::Replayed(value) => Arrived::Replayed(value.into_value()),
            Self::Bypass => Arrived::Bypass,
        }
    }
}

impl<K: Key, V: Value> ValueTable<K, V> {
    /// Completes with a value. On an error, the value comes back.
    pub fn complete_value(
        &self,
        hooks: &Hooks<K, V>,
        lead: LeadId,
        value: V,
        ttl: Option<Span>,
    ) -> Result<(), (Error, V)> {
        // Both hooks are code of users, so nothing is locked here.
        let keep = hooks.retain.as_ref().is_none_or(|retain| retain(&value));
        let weight = match &hooks.weigher {
            None => 0,
            Some(weigher) => match self.key(lead) {
                Ok(TypedKey::Shared(key)) => weigher(&key, &value),
                Ok(_) => unreachable!("`share` returns a key in an `Arc`"),
                Err(error) => return Err((error, value)),
            },
        };
        let response = Some(SharedValue::new(value));
        let completed = self.complete(lead, Completion { response, weight, keep, ttl });
        completed.map(drop).map_err(|(error, response)| {
            let value = response.and_then(SharedValue::into_only);
            (error, value.expect("nobody else has it"))
        })
    }
}

#[cfg(all(test, not(onceflight_shuttle)))]
mod tests {
    use super::{Arc, SharedValue, TypedKey};
    use crate::table::{entry::Entry, kept::Kept};

    #[test]
    fn short_keys_take_as_little_as_said() {
        type Key = TypedKey<[u8; 16]>;
        assert_eq!(size_of::<Kept<Key, SharedValue<Arc<[u8]>>>>(), 56);
        // Blocks of malloc have 8 bytes more than a multiple of 16.
        assert_eq!(size_of::<Entry<Key, SharedValue<Arc<[u8]>>>>(), 72);
    }
}
