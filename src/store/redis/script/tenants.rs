//! An index of the records of each scope, for URLs with `?scopes=index`: the sorted set `onceflight:scope:SCOPE`. The scripts that change a
//! record change its entry in the same step (`lua/tenants.lua`). It isn't the default, since each of them then runs eight commands more.

use std::collections::BTreeSet;
use std::time::Instant;

use redis::from_redis_value;

use super::{Script, Scripts};
use crate::error::Error;
use crate::store::RecordId;
use crate::store::redis::connection::refused;
use crate::store::redis::layout::HEAD;
use crate::store::redis::server::{Ask, RedisServer};
use crate::store::redis::url::RedisSettings;

/// What the names of the sets begin with.
fn prefix(settings: &RedisSettings) -> String {
    format!("{}:scope:", settings.prefix)
}

impl Scripts {
    /// The same scripts, which also keep the index if the URL asks for it.
    pub(in crate::store::redis) fn with_index(mut self, settings: &RedisSettings) -> Self {
        if !settings.has_index {
            return self;
        }
        let around = include_str!("../lua/tenants.lua").replace("{head}", &HEAD.to_string());
        let around = around.replace("{prefix}", &prefix(settings));
        let Self { claim, renew, complete, release, forget, evict, .. } = &mut self;
        for script in [claim, renew, complete, release, forget, evict] {
            let Script { text, hash, .. } = Script::new(around.replace("{verb}", &script.text), 0);
            (script.text, script.hash) = (text, hash);
        }
        self
    }
}

/// One step through the sets of some scopes. Returns where the next one begins; 0: that was all.
pub(in crate::store::redis) fn step(
    (settings, server): (&RedisSettings, &RedisServer),
    scopes: &[Vec<u8>],
    cursor: u64,
    ids: &mut BTreeSet<RecordId>,
    deadline: Instant,
) -> Result<u64, Error> {
    // The cursor has the server's own, and which scope that is in.
    let count = scopes.len().max(1) as u64;
    let (within, at) = (cursor / count, cursor % count);
    let Some(scope) = usize::try_from(at).ok().and_then(|at| scopes.get(at)) else { return Ok(0) };
    let mut scan = redis::cmd("ZSCAN");
    scan.arg([prefix(settings).as_bytes(), scope].concat()).arg(within).arg("COUNT").arg(1000);
    let answer = server.call(Ask::plain(&scan.get_packed_command()), deadline)?;
    let answer = answer.map_err(|refusal| refused(&server.address, &refusal))?;
    let (next, entries): (u64, Vec<String>) = from_redis_value(answer).map_err(|_| {
        Error::store(format!("an answer of Redis at {} to ZSCAN can't be read", server.address))
    })?;
    ids.extend(entries.iter().step_by(2).filter_map(|id| id.parse::<RecordId>().ok()));
    Ok(if next == 0 { (at + 1) % count } else { next * count + at })
}
