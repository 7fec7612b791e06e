//! Benchmark keys, and key sequences that are generated before timing starts.

use std::hash::Hash;

/// A binary key, such as a hash or an identifier.
pub trait Key: Copy + Eq + Hash + Send + Sync + 'static {
    /// Returns the `n`th key. This is cheap enough to call in a timed loop.
    fn nth(n: u64) -> Self;
    fn bytes(&self) -> &[u8];
}

pub type Short = [u8; 16];
pub type Long = [u8; 64];

/// Spreads consecutive numbers over all bits. The factor is odd, so the mapping is a bijection.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

impl Key for Short {
    #[inline]
    fn nth(n: u64) -> Self {
        let mut key = [0; 16];
        key[..8].copy_from_slice(&n.wrapping_mul(SPREAD).to_le_bytes());
        key[8..].copy_from_slice(&n.to_le_bytes());
        key
    }

    fn bytes(&self) -> &[u8] {
        self
    }
}

impl Key for Long {
    #[inline]
    fn nth(n: u64) -> Self {
        let mut key = [0; 64];
        let mut word = n.wrapping_mul(SPREAD);
        for bytes in key.as_chunks_mut().0 {
            *bytes = word.to_le_bytes();
            word = word.rotate_left(8) ^ n;
        }
        key
    }

    fn bytes(&self) -> &[u8] {
        self
    }
}

/// A deterministic pseudorandom generator (splitmix64).
pub struct SplitMix(u64);

impl SplitMix {
    /// The seed is mixed first, so that related seeds do not produce shifted copies of one
    /// sequence.
    pub fn new(seed: u64) -> Self {
        Self(mix(!seed))
    }

    pub fn word(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(SPREAD);
        mix(self.0)
    }

    /// Returns a number in `[0, 1)`.
    pub fn unit(&mut self) -> f64 {
        (self.word() >> 11) as f64 / (1u64 << 53) as f64
    }
}

fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// Returns `count` keys chosen uniformly from `0..of`.
pub fn uniform<K: Key>(of: u64, count: usize, seed: u64) -> Vec<K> {
    let mut rng = SplitMix::new(seed);
    (0..count).map(|_| K::nth(rng.word() % of)).collect()
}

/// A Zipf distribution over `0..n`: the probability of rank r is proportional to 1 / (r + 1)^s.
pub struct Zipf {
    cumulative: Vec<f64>,
}

impl Zipf {
    pub fn new(n: usize, s: f64) -> Self {
        let mut sum = 0.0;
        let mut cumulative: Vec<f64> = (1..=n)
            .map(|rank| {
                sum += (rank as f64).powf(-s);
                sum
            })
            .collect();
        for share in &mut cumulative {
            *share /= sum;
        }
        Self { cumulative }
    }

    pub fn rank(&self, rng: &mut SplitMix) -> u64 {
        let unit = rng.unit();
        self.cumulative.partition_point(|share| *share <= unit) as u64
    }

    pub fn keys<K: Key>(&self, count: usize, seed: u64) -> Vec<K> {
        let mut rng = SplitMix::new(seed);
        (0..count).map(|_| K::nth(self.rank(&mut rng))).collect()
    }
}
