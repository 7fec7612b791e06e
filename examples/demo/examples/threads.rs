use onceflight::DedupTable;
use std::{thread, time::Duration};

fn load_price() -> u32 {
    println!("querying the database");
    thread::sleep(Duration::from_secs(1));
    350
}

fn main() {
    let prices = DedupTable::<String, u32>::new();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let price = prices.run("tea", load_price).unwrap();
                println!("tea costs {}", price.value);
            });
        }
    });
}
