//! Command-line parsing.

use std::env;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use lexopt::prelude::*;

pub const HELP: &str = "\
usage: replicated_kv --id N --listen ADDR --peer N=ADDR ... --data DIR [flags]
       replicated_kv client --node N=ADDR ... [--name NAME] [--patience SECONDS]

A node of the cluster:
  --id N                      this node's ID
  --listen ADDR               address for peers and clients
  --peer N=ADDR               another node (repeatable; the same cluster for all nodes)
  --data DIR                  directory of the log, created if missing
  --heartbeat-ms N            heartbeat interval; a node that gets no heartbeat for 5 to 10
                              intervals starts an election (50)
  --patience SECONDS          request timeout, after which a client is told to retry (5)
  --snapshot-after N          entries after which the log is compacted (10000)
These must be equal on all nodes and must not change after the first start:
  --session-timeout SECONDS   idle time after which a client's session expires (3600)
  --window N                  unacknowledged requests per client, 1 to 64 (16)

It prints `listening on ADDR` on stdout, and leader changes on stderr. Stop it by killing it: every
acknowledged request is already on the disks of a majority.

A client, which reads lines from stdin and prints a line for each:
  read KEY | write KEY VALUE | cas KEY FROM TO | add KEY NUMBER | append KEY TEXT
  --name NAME                 the client's name; an earlier client with this name exits (random)
  --patience SECONDS          total time to retry a request across nodes (60)";

/// The mode in which this process runs.
pub enum Role {
    Node(NodeSettings),
    Client(ClientSettings),
}

pub struct NodeSettings {
    pub id: u64,
    pub listen: String,
    pub peers: Vec<(u64, String)>,
    pub data: PathBuf,
    pub heartbeat: Duration,
    pub timeout: Duration,
    pub snapshot_after: u64,
    pub session_timeout: Duration,
    pub window: u32,
}

pub struct ClientSettings {
    pub nodes: Vec<(u64, SocketAddr)>,
    pub name: Option<String>,
    pub timeout: Duration,
}

impl Role {
    /// Parses the command line. Returns `None` for `--help`.
    pub fn from_arguments() -> Result<Option<Self>, lexopt::Error> {
        let mut arguments = env::args_os().skip(1).peekable();
        if arguments.next_if(|first| first == "client").is_some() {
            return Ok(
                ClientSettings::parse(lexopt::Parser::from_args(arguments))?.map(Self::Client)
            );
        }
        Ok(NodeSettings::parse(lexopt::Parser::from_args(arguments))?.map(Self::Node))
    }
}

impl NodeSettings {
    fn parse(mut arguments: lexopt::Parser) -> Result<Option<Self>, lexopt::Error> {
        let (mut id, mut listen, mut data, mut peers) = (None, None, None, Vec::new());
        let (mut snapshot_after, mut window) = (10_000, 16);
        let mut heartbeat = Duration::from_millis(50);
        let mut timeout = Duration::from_secs(5);
        let mut session_timeout = Duration::from_secs(3600);
        while let Some(argument) = arguments.next()? {
            match argument {
                Long("id") => id = Some(arguments.value()?.parse()?),
                Long("listen") => listen = Some(arguments.value()?.string()?),
                Long("peer") => peers.push(arguments.value()?.parse_with(numbered)?),
                Long("data") => data = Some(arguments.value()?.into()),
                Long("heartbeat-ms") => {
                    heartbeat = Duration::from_millis(arguments.value()?.parse()?);
                }
                Long("patience") => timeout = arguments.value()?.parse_with(seconds)?,
                Long("snapshot-after") => snapshot_after = arguments.value()?.parse()?,
                Long("session-timeout") => {
                    session_timeout = arguments.value()?.parse_with(seconds)?;
                }
                Long("window") => window = arguments.value()?.parse()?,
                Long("help") | Short('h') => return Ok(None),
                _ => return Err(argument.unexpected()),
            }
        }
        let id = id.ok_or("--id is missing")?;
        if peers.iter().any(|(peer, _)| *peer == id) {
            return Err("--id must differ from the ID of every --peer".into());
        }
        Ok(Some(Self {
            id,
            listen: listen.ok_or("--listen is missing")?,
            data: data.ok_or("--data is missing")?,
            peers,
            heartbeat,
            timeout,
            snapshot_after,
            session_timeout,
            window,
        }))
    }
}

impl ClientSettings {
    fn parse(mut arguments: lexopt::Parser) -> Result<Option<Self>, lexopt::Error> {
        let mut nodes = Vec::new();
        let mut name = None;
        let mut timeout = Duration::from_secs(60);
        while let Some(argument) = arguments.next()? {
            match argument {
                Long("node") => {
                    let (id, at) = arguments.value()?.parse_with(numbered)?;
                    let unknown = || format!("{at}: no such address");
                    let address = at.to_socket_addrs().ok().and_then(|mut all| all.next());
                    nodes.push((id, address.ok_or_else(unknown)?));
                }
                Long("name") => name = Some(arguments.value()?.string()?),
                Long("patience") => timeout = arguments.value()?.parse_with(seconds)?,
                Long("help") | Short('h') => return Ok(None),
                _ => return Err(argument.unexpected()),
            }
        }
        if nodes.is_empty() {
            return Err("--node is missing".into());
        }
        Ok(Some(Self { nodes, name, timeout }))
    }
}

/// Parses `N=ADDR`.
fn numbered(text: &str) -> Result<(u64, String), &'static str> {
    let (number, at) = text.split_once('=').ok_or("not N=ADDR")?;
    Ok((number.parse().map_err(|_| "not N=ADDR")?, at.into()))
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().map_err(|_| "not a number of seconds")?;
    Duration::try_from_secs_f64(seconds).map_err(|_| "not a length of time")
}
