//! Registered clients that send requests in round-robin order.

use onceflight::SessionTable;
use onceflight::session::{Applied, SessionRequest};

use crate::keys::{Key, Short};

pub struct Clients {
    pub table: SessionTable,
    window: u32,
    /// The name and incarnation of each client.
    clients: Vec<(Short, u64)>,
    next_client: usize,
    seq: u64,
}

impl Clients {
    /// Registers `count` clients with 16-byte names and nonces.
    pub fn new(count: u64, window: u32) -> Self {
        let limit = u32::try_from(count).expect("32 bits");
        let builder = SessionTable::builder().max_sessions(limit).window(window);
        let mut table = builder.build().expect("limits");
        let clients = (0..count).map(|n| {
            let (client, nonce) = (Short::nth(n), Short::nth(!n));
            (client, table.register(client, nonce, 0).expect("a session"))
        });
        let clients = clients.collect();
        Self { table, window, clients, next_client: 0, seq: 1 }
    }

    /// Applies the next client's request, leaving a full window of replies unacknowledged.
    #[inline]
    pub fn apply<D: AsRef<[u8]>>(&mut self, execute: impl FnOnce() -> D) -> Applied {
        if self.next_client == self.clients.len() {
            (self.next_client, self.seq) = (0, self.seq + 1);
        }
        let (client, incarnation) = &self.clients[self.next_client];
        self.next_client += 1;
        let ack = (self.seq + 1).saturating_sub(self.window.into());
        let request = SessionRequest::new(client, *incarnation, self.seq).ack(ack);
        let applied = self.table.apply(&request, self.seq, || (0, execute()));
        applied.expect("the request is within the window")
    }

    /// Fills every client's window.
    pub fn fill(&mut self, reply: &[u8]) {
        for _ in 0..self.clients.len() * self.window as usize {
            self.apply(|| reply);
        }
    }
}
