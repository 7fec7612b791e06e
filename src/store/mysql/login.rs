//! The connection phase: the server's greeting, the optional TLS upgrade, and authentication.

use std::io;

use mysql::consts::CapabilityFlags;
use mysql_common::io::ParseBuf;
use mysql_common::packets::{
    AuthPlugin, AuthSwitchRequest, HandshakePacket, HandshakeResponse, SslRequest,
};
use mysql_common::proto::MySerialize;

use super::url::{MysqlSecurity, MysqlSettings};
use super::wire::{MysqlWire, WireError};
use crate::store::net::hosts::Address;
use crate::store::net::stream::Stream;
use crate::store::net::trust;

/// The first byte of an authentication switch request, and of a packet with more auth data.
const AUTH_SWITCH: u8 = 0xfe;
const AUTH_MORE_DATA: u8 = 1;
/// The second byte after [`AUTH_MORE_DATA`]: the password was cached, or must be sent in full.
const FAST_AUTH_OK: u8 = 3;
const FULL_AUTH: u8 = 4;

const UTF8: u8 = 45;
const GIGABYTE: u32 = 1 << 30;

/// The information in the server's initial handshake packet.
pub(super) struct MysqlGreeting {
    pub is_mariadb: bool,
    pub version: (u16, u16, u16),
    /// The connection ID.
    pub connection: u32,
}

/// # Errors
/// Fails if the server rejects the login. If the server requires an unsupported feature, the error
/// has the kind `Unsupported` and names the feature.
pub(super) fn authenticate(
    mut stream: Stream,
    settings: &MysqlSettings,
    address: &Address,
) -> Result<(MysqlWire, MysqlGreeting), WireError> {
    let security = settings.security_for(stream.peer_address()?.ip())?;
    let mut wire = MysqlWire::new(stream);
    let packet = wire.next()?.to_vec();
    let hello = ParseBuf(&packet).parse::<HandshakePacket<'_>>(())?;
    let mariadb_version = hello.maria_db_server_version_parsed();
    let greeting = MysqlGreeting {
        is_mariadb: mariadb_version.is_some(),
        version: mariadb_version.or(hello.server_version_parsed()).unwrap_or_default(),
        connection: hello.connection_id(),
    };
    let mut flags = CapabilityFlags::CLIENT_PROTOCOL_41
        | CapabilityFlags::CLIENT_SECURE_CONNECTION
        | CapabilityFlags::CLIENT_LONG_PASSWORD
        | CapabilityFlags::CLIENT_TRANSACTIONS
        | CapabilityFlags::CLIENT_FOUND_ROWS
        | CapabilityFlags::CLIENT_MULTI_STATEMENTS
        | CapabilityFlags::CLIENT_MULTI_RESULTS
        | CapabilityFlags::CLIENT_PS_MULTI_RESULTS
        | CapabilityFlags::CLIENT_CONNECT_WITH_DB
        | CapabilityFlags::CLIENT_PLUGIN_AUTH;
    let mut is_secure = false;
    let offers_tls = hello.capabilities().contains(CapabilityFlags::CLIENT_SSL);
    match security {
        MysqlSecurity::Always(_) if !offers_tls => {
            return Err(WireError::Lost(trust::untrusted(
                "it has no TLS; set ssl_cert and ssl_key there, or make sslmode=disable the URL's only TLS parameter",
            )));
        }
        MysqlSecurity::Always(tls) | MysqlSecurity::IfOffered(tls) if offers_tls => {
            flags |= CapabilityFlags::CLIENT_SSL;
            let mut request = Vec::new();
            SslRequest::new(flags, GIGABYTE, UTF8).serialize(&mut request);
            wire.send(&request)?;
            wire = wire.upgrade_to_tls(tls, &address.host)?;
            is_secure = true;
        }
        _ => {}
    }
    let mut nonce = hello.nonce();
    let mut plugin = match hello.auth_plugin() {
        Some(AuthPlugin::CachingSha2Password) => AuthPlugin::CachingSha2Password,
        _ => AuthPlugin::MysqlNativePassword,
    };
    let password = Some(&*settings.password);
    let proof = plugin.gen_data(password, &nonce).map(|proof| proof.to_vec());
    let response = HandshakeResponse::new(
        proof,
        (8, 0, 0), // This version selects the character set.
        Some(settings.user.as_bytes()),
        Some(settings.database.as_bytes()),
        Some(plugin.borrow()),
        flags,
        None,
        GIGABYTE,
    );
    let mut packet = Vec::new();
    response.serialize(&mut packet);
    wire.send(&packet)?;
    loop {
        let packet = wire.next()?.to_vec();
        match &packet[..] {
            [AUTH_SWITCH, _, ..] => {
                let switch = ParseBuf(&packet).parse::<AuthSwitchRequest<'_>>(())?;
                nonce = switch.plugin_data().to_vec();
                plugin = switch.auth_plugin().into_owned();
                if !matches!(
                    plugin,
                    AuthPlugin::CachingSha2Password
                        | AuthPlugin::MysqlNativePassword
                        | AuthPlugin::Ed25519
                ) {
                    let name = String::from_utf8_lossy(plugin.as_bytes()).into_owned();
                    return Err(unsupported(&format!(
                        "this user authenticates with {name}, which isn't supported; switch it to caching_sha2_password, mysql_native_password or ed25519"
                    )));
                }
                let proof = plugin.gen_data(password, &nonce).map(|proof| proof.to_vec());
                wire.send(&proof.unwrap_or_default())?;
            }
            [AUTH_MORE_DATA, FAST_AUTH_OK, ..] => {}
            [AUTH_MORE_DATA, FULL_AUTH, ..] if is_secure => {
                wire.send(&[settings.password.as_bytes(), &[0]].concat())?;
            }
            [AUTH_MORE_DATA, FULL_AUTH, ..] => {
                return Err(unsupported(
                    "it requires the plain password, which is only sent over TLS; remove sslmode=disable, or build with the feature `tls`",
                ));
            }
            [0, ..] => return Ok((wire, greeting)),
            _ => return Err(unsupported("its response to the login is invalid")),
        }
    }
}

fn unsupported(why: &str) -> WireError {
    WireError::Lost(io::Error::new(io::ErrorKind::Unsupported, why))
}
