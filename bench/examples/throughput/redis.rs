//! The hand-written client for Redis: two fenced scripts, on one connection that all callers share.

use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, IntoConnectionInfo, Script};

use crate::{BODY, Fallible, LEASE, Order, TTL};

const FENCE_KEY: &str = "fence";
/// This script returns the key's record if it has one, and otherwise a new fencing number.
const CLAIM: &str = "
    local found = redis.call('GET', KEYS[1])
    if found then return found end
    redis.call('SET', KEYS[1], ARGV[1], 'EX', ARGV[2])
    return redis.call('INCR', KEYS[2])";
const SAVE: &str = "
    if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
    redis.call('SET', KEYS[1], ARGV[2], 'EX', ARGV[3])
    return 1";

pub struct Client {
    connection: MultiplexedConnection,
    claim: Script,
    save: Script,
}

impl Client {
    pub async fn connect(url: &str) -> Fallible<Self> {
        // The driver's default enables Nagle's algorithm, which can double a call's latency.
        let tcp_settings = TcpSettings::default().set_nodelay(true);
        let server = url.into_connection_info()?.set_tcp_settings(tcp_settings);
        // The driver's default timeout could end a call that only waits behind a thousand others.
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let driver = redis::Client::open(server)?;
        let connection = driver.get_multiplexed_async_connection_with_config(&config).await?;
        Ok(Self { connection, claim: Script::new(CLAIM), save: Script::new(SAVE) })
    }

    /// Returns whether this call claimed the key and saved its response.
    pub async fn claim_and_save(&self, order: &Order) -> Fallible<bool> {
        let mut connection = self.connection.clone();
        let mut claim = self.claim.key(&order.key);
        claim.key(FENCE_KEY).arg(order.token).arg(LEASE.as_secs());
        let redis::Value::Int(_fence) = claim.invoke_async(&mut connection).await? else {
            return Ok(false);
        };
        let mut save = self.save.key(&order.key);
        save.arg(order.token).arg(BODY).arg(TTL.as_secs());
        Ok(save.invoke_async(&mut connection).await?)
    }
}
