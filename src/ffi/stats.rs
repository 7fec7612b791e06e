//! The counters of a table.

use super::code::{ONCEFLIGHT_OK, entry};
use super::request::{OutFields, Versioned};
use super::table::{onceflight_table, table_ref};
use crate::Stats;

/// What a table has done since it was made; start from ONCEFLIGHT_STATS_INIT.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct onceflight_stats {
    /// sizeof(onceflight_stats).
    pub struct_size: usize,
    /// Leads given, to first leaders and to their successors.
    pub leads: u64,
    /// Responses given to followers.
    pub shared: u64,
    /// Responses given that were kept from earlier.
    pub replayed: u64,
    /// Followers whose leader declined to share.
    pub bypassed: u64,
    /// Callers whose time was up, including those with timeout 0.
    pub timeouts: u64,
    /// Leads cancelled.
    pub cancels: u64,
    /// Leads given because the leader before cancelled.
    pub promotions: u64,
    /// Leads given because the leader before was lost or too late.
    pub takeovers: u64,
    /// Calls that were refused as ONCEFLIGHT_E_STALE.
    pub stale: u64,
    /// Responses dropped before their time, to make room.
    pub evictions: u64,
    /// Keys that are in flight now.
    pub in_flight: u64,
    /// Followers that wait now.
    pub waiting: u64,
    /// Responses that are kept now.
    pub completed: u64,
    /// The size of the responses that are kept now, with their keys.
    pub completed_bytes: u64,
}

// SAFETY: repr(C), struct_size first, integers only.
unsafe impl Versioned for onceflight_stats {
    const FIRST: usize = size_of::<Self>();
}

/// Returns counters since the table was made, and its state now. Over a store they are those of this process.
/// completed, completed_bytes and evictions are 0 there, because the store keeps the responses.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn onceflight_table_stats(
    table: *const onceflight_table,
    stats: *mut onceflight_stats,
) -> i32 {
    entry(|| {
        // SAFETY: the caller's pointers, for this call.
        let (out, table) = unsafe { (OutFields::reset(stats, "stats")?, table_ref(table)?) };
        table.check_fork()?;
        let now: Stats = table.backend().stats();
        out.put(&onceflight_stats {
            struct_size: 0,
            leads: now.leads,
            shared: now.shared,
            replayed: now.replayed,
            bypassed: now.bypassed,
            timeouts: now.timeouts,
            cancels: now.cancels,
            promotions: now.promotions,
            takeovers: now.takeovers,
            stale: now.stale,
            evictions: now.evictions,
            in_flight: now.in_flight,
            waiting: now.waiting,
            completed: now.completed,
            completed_bytes: now.completed_bytes,
        });
        Ok(ONCEFLIGHT_OK)
    })
}
