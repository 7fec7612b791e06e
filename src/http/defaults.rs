//! How long requests wait and answers stay, unless somebody chooses. All servers read it here, those in Python by the C ABI.
//! `docs/http.md` has the same table.

use std::time::Duration;

/// The defaults of one kind of server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defaults {
    /// How long a request waits for another one with its key.
    pub wait: Duration,
    /// How long an answer stays.
    pub keep: Duration,
    /// When a refused client should try again.
    pub retry_after: Duration,
    /// How long a stream may go on after its client has left. Some streams never end.
    pub finish_within: Duration,
}

const DAY: u64 = 24 * 3600;

impl Defaults {
    /// Of the middlewares and layers. Answers stay as long as in any table over a store.
    pub const MIDDLEWARE: Self = Self {
        wait: Duration::from_secs(10),
        keep: Duration::from_secs(DAY),
        retry_after: Duration::from_secs(1),
        finish_within: Duration::from_secs(600),
    };

    /// A request that waits in the proxy costs the site nothing.
    #[cfg_attr(not(feature = "tower"), allow(dead_code))]
    pub const PROXY: Self = Self { wait: Duration::from_secs(30), ..Self::MIDDLEWARE };

    /// Of `@once`. Its keys stand in forms, which people send again from a browser's history after weeks.
    #[cfg_attr(not(feature = "capi"), allow(dead_code))]
    pub const VIEW: Self = Self { keep: Duration::from_secs(30 * DAY), ..Self::MIDDLEWARE };

    /// Of `@once` in Django and Flask, where a request that waits holds one of a few workers.
    #[cfg_attr(not(feature = "capi"), allow(dead_code))]
    pub const VIEW_IN_WORKER: Self = Self { wait: Duration::from_secs(1), ..Self::VIEW };
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::internal::TableConfig;

    #[test]
    fn the_manual_and_the_table_say_the_same() {
        assert_eq!(Defaults::MIDDLEWARE.keep, TableConfig::over_store().ttl);
        let manual = include_str!("../../docs/http.md");
        let all = [Defaults::MIDDLEWARE, Defaults::PROXY, Defaults::VIEW, Defaults::VIEW_IN_WORKER];
        for Defaults { wait, keep, retry_after, finish_within } in all {
            let [wait, keep, retry_after, finish] =
                [wait, keep, retry_after, finish_within].map(|time| time.as_secs());
            let keep = if keep == DAY { "24 hours".into() } else { format!("{} days", keep / DAY) };
            let row = format!("| {wait} s | {keep} | {retry_after} s | {} min |", finish / 60);
            assert!(manual.contains(&row), "{row}");
        }
    }
}
