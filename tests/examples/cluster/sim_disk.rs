//! An in-memory disk that survives a node's crash and can tear the write in progress.

use super::disk::Disk;
use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use test_support::random::Random;

/// Clones share the same contents.
#[derive(Clone, Default)]
pub struct SimDisk(Rc<RefCell<DiskState>>);

#[derive(Default)]
struct DiskState {
    bytes: Vec<u8>,
    /// If set, the next write crashes the node, and this generator decides how it is torn.
    pending_crash: Option<Random>,
    torn: u64,
}

impl SimDisk {
    /// Makes the next write crash the node.
    pub fn crash_on_next_write(&self, random: Random) {
        self.0.borrow_mut().pending_crash = Some(random);
    }

    /// Cancels a pending crash.
    pub fn cancel_crash(&self) {
        self.0.borrow_mut().pending_crash = None;
    }

    /// Returns the number of torn writes.
    pub fn torn(&self) -> u64 {
        self.0.borrow().torn
    }
}

impl Disk for SimDisk {
    fn read(&mut self) -> io::Result<Vec<u8>> {
        Ok(self.0.borrow().bytes.clone())
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let Some(mut random) = state.pending_crash.take() else {
            state.bytes.extend(bytes);
            return Ok(());
        };
        let mut left = bytes[..random.index(bytes.len() + 1)].to_vec();
        match random.within(0..3) {
            // The file was extended, but its last blocks were not written.
            0 => left.resize(bytes.len(), 0),
            1 if !left.is_empty() => {
                let at = random.index(left.len());
                left[at] ^= 0x55;
            }
            _ => {}
        }
        state.torn += u64::from(!left.is_empty() && left != bytes);
        state.bytes.extend(left);
        Err(io::ErrorKind::Interrupted.into())
    }

    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let pending_crash = state.pending_crash.take();
        let died = pending_crash.map(|mut random| random.one_in(2));
        if died != Some(true) {
            state.bytes = bytes.to_vec();
        }
        died.map_or(Ok(()), |_| Err(io::ErrorKind::Interrupted.into()))
    }
}
