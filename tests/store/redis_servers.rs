//! Dedicated Redis servers, which a test can stop, freeze and reconfigure.

use std::hash::{BuildHasher, RandomState};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use crate::harness::{eventually_slow, unique};

/// A Redis process that is killed on drop.
pub struct Server {
    child: Child,
    pub port: u16,
    directory: PathBuf,
    options: Vec<String>,
}

impl Server {
    /// Starts a server with default settings and no persistence.
    pub fn start(options: &[&str]) -> Self {
        let options: Vec<String> = options.iter().map(ToString::to_string).collect();
        // Another process may take the port first.
        eventually_slow("a free port", || Self::start_at(free_port(), options.clone()))
    }

    /// Returns `None` if the port is taken.
    pub fn start_at(port: u16, options: Vec<String>) -> Option<Self> {
        let directory = env::temp_dir().join(format!("onceflight-redis-{}", unique()));
        fs::create_dir(&directory).expect("a temporary directory");
        let child = launch(port, &directory, &options);
        let mut server = Self { child, port, directory, options };
        server.wait_until_ready().then_some(server)
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    pub fn store(&self) -> crate::harness::Client {
        let store = onceflight::store::open(&self.url()).expect("a store");
        crate::harness::Client(store)
    }

    /// Opens a direct connection to the server.
    pub fn operator(&self) -> redis::Connection {
        let client = redis::Client::open(self.url()).expect("a URL");
        client.get_connection().expect("a connection")
    }

    pub fn query<T: redis::FromRedisValue>(&self, words: &str) -> T {
        let mut words = words.split(' ');
        let mut command = redis::cmd(words.next().expect("a command"));
        command.arg(words.collect::<Vec<_>>());
        command.query(&mut self.operator()).expect("a reply")
    }

    /// Stops the process, which keeps its connections open but does not reply.
    pub fn freeze(&self) {
        self.signal("-STOP");
    }

    pub fn thaw(&self) {
        self.signal("-CONT");
    }

    pub fn kill(&mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it ends");
    }

    pub fn restart(&mut self) {
        self.kill();
        self.child = launch(self.port, &self.directory, &self.options);
        assert!(self.wait_until_ready());
    }

    fn signal(&self, signal: &str) {
        let status = Command::new("kill").args([signal, &self.child.id().to_string()]).status();
        assert!(status.expect("kill").success());
    }

    /// Waits until the server responds or exits.
    fn wait_until_ready(&mut self) -> bool {
        let process = format!("process_id:{}\r", self.child.id());
        eventually_slow("a reply", || {
            let ended = self.child.try_wait().expect("a child").is_some();
            (ended || reply_contains(self.port, &process, &["info", "server"])).then_some(!ended)
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.directory);
    }
}

fn launch(port: u16, directory: &PathBuf, options: &[String]) -> Child {
    Command::new("redis-server")
        .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--dir"])
        .arg(directory)
        .args(options)
        .stdout(Stdio::null())
        .spawn()
        .expect("redis-server")
}

/// Returns a port below the ephemeral range, so that clients cannot take it while the server is
/// stopped. A cluster node also needs the port that is 10000 higher.
pub fn free_port() -> u16 {
    let port = 20_000 + u16::try_from(RandomState::new().hash_one(0) % 2_000).expect("small");
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    if is_free(port) && is_free(port + 10_000) { port } else { free_port() }
}

/// Returns whether the reply to a command contains the text.
pub fn reply_contains(port: u16, text: &str, command: &[&str]) -> bool {
    let timeout = Duration::from_secs(2);
    let reply = || -> redis::RedisResult<String> {
        let client = redis::Client::open(("127.0.0.1", port))?;
        let mut connection = client.get_connection_with_timeout(timeout)?;
        connection.set_read_timeout(Some(timeout))?;
        redis::cmd(command[0]).arg(&command[1..]).query(&mut connection)
    };
    reply().is_ok_and(|reply| reply.contains(text))
}

/// Starts a cluster whose slots are divided among the first `primaries` nodes.
pub fn cluster(primaries: usize, replicas: usize) -> (Vec<Server>, String) {
    let options = "--cluster-enabled yes --cluster-node-timeout 1000 --cluster-require-full-coverage no --repl-diskless-sync-delay 0";
    let options: Vec<_> = options.split(' ').collect();
    let members: Vec<_> = (0..primaries + replicas).map(|_| Server::start(&options)).collect();
    let addresses: Vec<_> =
        members.iter().map(|member| format!("127.0.0.1:{}", member.port)).collect();
    let mut create = Command::new("redis-cli");
    create.args(["--cluster", "create"]).args(&addresses).arg("--cluster-yes");
    create.args(["--cluster-replicas", &(replicas / primaries).to_string()]);
    let created = create.output().expect("redis-cli");
    assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stdout));
    for member in &members {
        eventually_slow("a cluster", || {
            reply_contains(member.port, "cluster_state:ok", &["cluster", "info"]).then_some(())
        });
    }
    let url = format!("redis-cluster://{}", addresses.join(","));
    (members, url)
}
