//! Fetches `$API_URL` twice with the token `$API_TOKEN`, and sends one request.

use std::{env, error::Error, time::Duration};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let table = onceflight::DedupTable::<(String, String), String>::new();
    let client = reqwest::Client::builder().timeout(Duration::from_secs(30)).build()?;
    let fetch = async |url: &str, token: &str| {
        let request = client.get(url).bearer_auth(token);
        let work = async { request.send().await?.error_for_status()?.text().await };
        table.try_run_async(&(url.to_owned(), token.to_owned()), work).await
    };

    let url = env::var("API_URL")?;
    let token = env::var("API_TOKEN")?;
    let (first, second) = tokio::try_join!(fetch(&url, &token), fetch(&url, &token))?;
    println!("{} {}", first.value, second.value);
    Ok(())
}
