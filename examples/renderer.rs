//! A parallel renderer built on rayon. Tiles share textures, and each texture is generated once,
//! also in parallel. Run it with `cargo run --example renderer --features rayon`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use onceflight::{DedupTable, Error, isolate};
use rayon::prelude::*;

const FRAMES: u32 = 20;
const TILES: u32 = 16;
const TEXTURES: u32 = 4;

static MADE: AtomicU32 = AtomicU32::new(0);

/// Generates a texture as the brightness of each row.
fn make_texture(seed: u32) -> Arc<[u32]> {
    MADE.fetch_add(1, Relaxed);
    let row = |y: u32| (0..256).map(|x| (x ^ y ^ seed) & 0xff).sum();
    (0..256).into_par_iter().map(row).collect::<Vec<_>>().into()
}

fn main() -> Result<(), Error> {
    let textures: DedupTable<u32, Arc<[u32]>> =
        DedupTable::builder().completed_ttl(Duration::from_secs(3600)).build();
    for frame in 0..FRAMES {
        let draw_tile = |tile: u32| {
            let seed = frame * TEXTURES + tile % TEXTURES;
            // Without `isolate`, a thread waiting for a row could steal a tile that needs this same
            // texture and deadlock.
            let texture = textures.run(&seed, || isolate(|| make_texture(seed)))?;
            Ok(texture.value[tile as usize])
        };
        let tiles: Vec<u32> =
            (0..TILES).into_par_iter().map(draw_tile).collect::<Result<_, Error>>()?;
        assert_eq!(tiles.len(), TILES as usize);
    }
    assert_eq!(MADE.load(Relaxed), FRAMES * TEXTURES);
    println!("{} tiles, {} textures", FRAMES * TILES, FRAMES * TEXTURES);
    Ok(())
}
