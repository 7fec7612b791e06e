//! Which server has what, and how it is asked.
//!
//! Records stand in 256 partitions, by the first byte of their ids, and a partition stands on one
//! server. A single server has all of them. In a cluster the first two hexadecimal digits of an id
//! are its key's hash tag, so a partition is a hash slot of the cluster's; who has which is learnt
//! from any server of it, and anew
//!
//! | when | then the command |
//! |-|-|
//! | a server says MOVED | goes where it says |
//! | a server says ASK | goes there, this once |
//! | a server can't be reached | goes on if the partition has another server now, else fails |
//! | a server didn't answer in time | fails; the next one begins by asking who has what |
//! | a server isn't ready (CLUSTERDOWN, LOADING, TRYAGAIN) | is sent again in a moment, until the deadline |
//! | a partition is on its way for longer than the script waits (TRYAGAIN) | is refused: its caller can do without the keys that are elsewhere |
//!
//! Behind sentinels all partitions are the primary's. They are asked which server that is, and anew when it fails.
//!
//! The crate's own cluster connection isn't used: it opens its connections, and sleeps between
//! attempts, for as long as its settings say and not until the caller's deadline.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use redis::{ServerError, ServerErrorKind};

use super::connection::{RedisReply, refused};
use super::sentinel;
use super::server::{Ask, RedisServer};
use super::url::{RedisSettings, Topology};
use crate::error::Error;
use crate::platform::sync::Mutex;
use crate::store::hosts::{Address, any_of};

/// Before a server that isn't ready is asked again.
const PAUSE: Duration = Duration::from_millis(20);
/// So many redirections are followed at once: more, and the servers disagree at the moment.
const HOPS: u32 = 4;
/// Partitions: the values of a byte.
const PARTITIONS: usize = 256;
/// What a server says that will soon be able to do more.
const NOT_READY: [ServerErrorKind; 4] = [
    ServerErrorKind::TryAgain,
    ServerErrorKind::ClusterDown,
    ServerErrorKind::MasterDown,
    ServerErrorKind::BusyLoading,
];

/// One server, those of a cluster, or those that sentinels watch.
pub(super) struct RedisServers {
    settings: Arc<RedisSettings>,
    map: Mutex<Map>,
}

#[derive(Default)]
struct Map {
    /// Those of the URL, unless they are sentinels, and those that have partitions.
    servers: HashMap<Address, Arc<RedisServer>>,
    /// Who has which partition. Empty: to be asked for.
    owners: Vec<Arc<RedisServer>>,
    /// The one that failed last. It is asked last who has what, and not used before that is known.
    suspect: Option<Address>,
}

impl RedisServers {
    /// Nothing is connected yet.
    pub(super) fn new(settings: RedisSettings) -> Self {
        let this = Self { settings: Arc::new(settings), map: Mutex::default() };
        for address in this.settings.seeds() {
            let server = this.server(address);
            if this.settings.topology == Topology::One {
                this.map.lock().owners = vec![server; PARTITIONS];
            }
        }
        this
    }

    pub(super) fn settings(&self) -> &RedisSettings {
        &self.settings
    }

    /// Has the server of a partition run a command, which may happen more than once. `patience`: how long it waits for keys that are on two
    /// servers.
    ///
    /// # Errors
    /// No reply until the deadline; a refusal that isn't a script's own, nor TRYAGAIN.
    pub(super) fn call(
        &self,
        partition: u8,
        mut ask: Ask<'_>,
        patience: Duration,
        deadline: Instant,
    ) -> Result<RedisReply, Error> {
        let mut server = self.owner(partition, deadline)?;
        let (mut hops, mut on_its_way) = (0, None);
        loop {
            let refusal = match server.call(ask, deadline) {
                Ok(Err(refusal)) if !is_scripts_own(&refusal) => refusal,
                Ok(reply) => return Ok(reply),
                Err(error) => {
                    server = self.successor(partition, &server, deadline).ok_or(error)?;
                    continue;
                }
            };
            if refusal.kind() == Some(ServerErrorKind::TryAgain)
                && on_its_way.get_or_insert_with(Instant::now).elapsed() >= patience
            {
                return Ok(Err(refusal));
            }
            ask.early = refusal.kind() == Some(ServerErrorKind::Ask);
            hops += 1;
            let cluster = self.settings.topology == Topology::Cluster;
            let elsewhere = server.elsewhere(&refusal).filter(|_| cluster);
            let at_once = match (refusal.kind(), elsewhere) {
                (Some(ServerErrorKind::Ask), Some(address)) => {
                    server = self.server(&address);
                    hops <= HOPS
                }
                (Some(ServerErrorKind::Moved), Some(address)) => {
                    server = self.server(&address);
                    self.map.lock().owners[usize::from(partition)] = Arc::clone(&server);
                    hops <= HOPS
                }
                (Some(ServerErrorKind::Moved), None) if cluster => {
                    self.learn(deadline)?;
                    server = self.owner(partition, deadline)?;
                    false
                }
                (Some(kind), _) if NOT_READY.contains(&kind) => {
                    server = self.owner(partition, deadline)?;
                    false
                }
                _ => return Err(refused(&server.address, &refusal)),
            };
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(refused(&server.address, &refusal));
            }
            if !at_once {
                thread::sleep(PAUSE.min(left));
            }
        }
    }

    /// Of the server that has a partition, as far as is known: the first partition that it has.
    pub(super) fn number(&self, partition: u8) -> u64 {
        let map = self.map.lock();
        let Some(server) = map.owners.get(usize::from(partition)) else { return 0 };
        map.owners.iter().position(|other| Arc::ptr_eq(other, server)).unwrap_or_default() as u64
    }

    /// Has any server do something, the next one if one fails.
    pub(super) fn any<T>(
        &self,
        deadline: Instant,
        mut ask: impl FnMut(&Arc<RedisServer>, Instant) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if matches!(self.settings.topology, Topology::Sentinels(_)) {
            let primary = self.owner(0, deadline)?;
            return ask(&primary, deadline).or_else(|error| {
                ask(&self.successor(0, &primary, deadline).ok_or(error)?, deadline)
            });
        }
        let servers: Vec<Arc<RedisServer>> = {
            let map = self.map.lock();
            let (bad, good): (Vec<_>, Vec<_>) =
                map.servers.values().cloned().partition(|server| map.suspects(server));
            good.into_iter().chain(bad).collect()
        };
        any_of(&servers, deadline, ask)
    }

    /// The servers that have partitions.
    pub(super) fn all(&self, deadline: Instant) -> Result<Vec<Arc<RedisServer>>, Error> {
        if self.settings.topology != Topology::One {
            self.learn(deadline)?;
        }
        let mut all: Vec<Arc<RedisServer>> = Vec::new();
        for owner in &self.map.lock().owners {
            if !all.iter().any(|other| Arc::ptr_eq(other, owner)) {
                all.push(Arc::clone(owner));
            }
        }
        Ok(all)
    }

    fn server(&self, address: &Address) -> Arc<RedisServer> {
        let mut map = self.map.lock();
        let server = map.servers.entry(address.clone());
        let new = || RedisServer::new(address.clone(), Arc::clone(&self.settings));
        Arc::clone(server.or_insert_with(new))
    }

    pub(super) fn owner(
        &self,
        partition: u8,
        deadline: Instant,
    ) -> Result<Arc<RedisServer>, Error> {
        let known = |map: &Map| map.owners.get(usize::from(partition)).cloned();
        {
            let map = self.map.lock();
            if let Some(owner) = known(&map).filter(|owner| !map.suspects(owner)) {
                return Ok(owner);
            }
        }
        self.learn(deadline)?;
        Ok(known(&self.map.lock()).expect("all partitions are known"))
    }

    /// Who has a partition now that its server has failed, if it is another.
    fn successor(
        &self,
        partition: u8,
        failed: &RedisServer,
        deadline: Instant,
    ) -> Option<Arc<RedisServer>> {
        if self.settings.topology == Topology::One {
            return None;
        }
        self.map.lock().suspect = Some(failed.address.clone());
        if Instant::now() >= deadline {
            return None;
        }
        let owner = self.owner(partition, deadline).ok()?;
        (owner.address != failed.address).then_some(owner)
    }

    /// Asks who has what.
    fn learn(&self, deadline: Instant) -> Result<(), Error> {
        if let Topology::Sentinels(service) = &self.settings.topology {
            let suspect = self.map.lock().suspect.clone();
            let primary = sentinel::primary(&self.settings, service, suspect.as_ref(), deadline)?;
            self.settle(vec![self.server(&primary); PARTITIONS]);
            return Ok(());
        }
        let question = redis::cmd("CLUSTER").arg("SLOTS").get_packed_command();
        let (asked, ranges) = self.any(deadline, |server, deadline| {
            let answer = server.call(Ask::plain(&question), deadline)?;
            let answer = answer.map_err(|refusal| refused(&server.address, &refusal))?;
            let ranges = server.ranges(&answer).ok_or_else(|| {
                Error::store(format!(
                    "Redis at {} has no slots of a cluster yet; finish setting up the cluster",
                    server.address
                ))
            })?;
            Ok((server.address.clone(), ranges))
        })?;
        let owner = |partition| {
            let slot = slot(format!("{partition:02x}").as_bytes());
            let range = ranges.iter().find(|(range, _)| range.contains(&slot));
            // Whoever was asked will say what is wrong with a slot that nobody has.
            self.server(range.map_or(&asked, |(_, address)| address))
        };
        self.settle((0..PARTITIONS).map(owner).collect());
        Ok(())
    }

    /// Takes over who has which partition, and forgets servers that have none.
    fn settle(&self, owners: Vec<Arc<RedisServer>>) {
        let mut map = self.map.lock();
        let seeds = self.settings.seeds();
        map.servers.retain(|address, server| {
            seeds.contains(address) || owners.iter().any(|owner| Arc::ptr_eq(owner, server))
        });
        map.owners = owners;
        map.suspect = None;
    }
}

impl Map {
    fn suspects(&self, server: &RedisServer) -> bool {
        self.suspect.as_ref() == Some(&server.address)
    }
}

/// What the scripts themselves answer with, and what is answered by sending their texts.
fn is_scripts_own(refusal: &ServerError) -> bool {
    ["NOSCRIPT", "CORRUPT", "FORMAT"].contains(&refusal.code())
}

/// The cluster's hash of a key's tag: CRC-16/XMODEM, of which it takes 14 bits.
fn slot(tag: &[u8]) -> u16 {
    let shift = |crc: u16, _| if crc >> 15 == 1 { crc << 1 ^ 0x1021 } else { crc << 1 };
    let crc = tag.iter().fold(0, |crc, byte| (0..8).fold(crc ^ u16::from(*byte) << 8, shift));
    crc % 16384
}

#[cfg(test)]
mod tests {
    use super::slot;

    #[test]
    fn slots_are_the_cluster_specifications() {
        assert_eq!(slot(b"123456789"), 0x31C3); // as the specification says
        assert_eq!(slot(b"user1000"), 3443); // as CLUSTER KEYSLOT says
    }
}
