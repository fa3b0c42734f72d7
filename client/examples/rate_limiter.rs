//! A rate limiter that all processes share: 5 requests in the minute after a user's first one.
//!
//! ```text
//! cargo run -p ringlane-client --example rate_limiter -- ringlane://localhost
//! ```

use std::time::Duration;

use ringlane_client::blocking::Client;
use ringlane_client::{BoxError, Result};

const LIMIT: u64 = 5;
const WINDOW: Duration = Duration::from_secs(60);

/// Only a new counter gets the TTL, so one atomic request both counts and starts the window.
fn is_allowed(cache: &Client, user: &str) -> Result<bool> {
    match cache.incr(format!("rate:{user}"), 1).ttl(WINDOW).execute() {
        // An outage of the cache locks nobody out.
        Err(error) if error.is_transient() => Ok(true),
        count => Ok(count? <= LIMIT),
    }
}

fn main() -> Result<(), BoxError> {
    let cache = Client::connect(std::env::args().nth(1).ok_or("usage: rate_limiter URL")?)?;
    for (user, requests) in [("ada", 8), ("grace", 3)] {
        let mut allowed = 0;
        for _ in 0..requests {
            allowed += u32::from(is_allowed(&cache, user)?);
        }
        println!("{user}: {allowed} of {requests} requests allowed");
    }
    Ok(())
}
