//! Login sessions that expire after 30 idle minutes, and lose no concurrent update.
//!
//! ```text
//! cargo run -p ringlane-client --example sessions -- ringlane://localhost
//! ```

use std::io::Read;
use std::time::Duration;

use ringlane_client::{BoxError, Client, Json, Outcome};

const IDLE: Duration = Duration::from_secs(30 * 60);

#[derive(Debug, serde::Serialize, serde::Deserialize)]
struct Session {
    user: String,
    cart: Vec<String>,
}

fn key(token: &str) -> String {
    format!("session:{token}")
}

/// Returns the token for the user's cookie.
async fn log_in(cache: &Client, user: &str) -> Result<String, BoxError> {
    let mut random = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut random)?;
    let token = format!("{:032x}", u128::from_le_bytes(random));
    cache.set(key(&token), Json(Session { user: user.into(), cart: Vec::new() })).ttl(IDLE).await?;
    Ok(token)
}

/// Each visit extends the session.
async fn visit(cache: &Client, token: &str) -> Result<Option<Session>, BoxError> {
    Ok(cache.get_and_touch(key(token), IDLE).await?.map(|Json(session)| session))
}

/// Starts again if another request has changed the session since it was read.
async fn add_to_cart(cache: &Client, token: &str, product: &str) -> Result<(), BoxError> {
    loop {
        let item = cache.get_item::<Json<Session>>(key(token)).await?;
        let mut item = item.ok_or("the session has ended")?;
        item.value.0.cart.push(product.into());
        if cache.cas(key(token), &item.value, item.version).ttl(IDLE).await? == Outcome::Ok {
            return Ok(());
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let cache = Client::connect(std::env::args().nth(1).ok_or("usage: sessions URL")?).await?;
    let token = log_in(&cache, "ada").await?;
    tokio::try_join!(add_to_cart(&cache, &token, "tea"), add_to_cart(&cache, &token, "milk"))?;
    let mut session = visit(&cache, &token).await?.ok_or("the session has ended")?;
    session.cart.sort();
    println!("{} has {:?}", session.user, session.cart);
    cache.delete(key(&token)).await?;
    println!("after logout: {:?}", visit(&cache, &token).await?);
    Ok(())
}
