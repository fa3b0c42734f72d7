//! Cache-aside on PostgreSQL: a read fills the cache, and a write deletes the cached copy.
//!
//! ```text
//! cargo run --manifest-path client/examples/cache_aside/Cargo.toml -- \
//!     ringlane://localhost postgresql://postgres@localhost
//! ```

use std::sync::Arc;
use std::time::Duration;

use ringlane_client::{BoxError, Client, LoadOptions};
use tokio::task::JoinSet;

const MINUTE: Duration = Duration::from_secs(60);

struct Products {
    cache: Client,
    database: tokio_postgres::Client,
}

impl Products {
    /// Concurrent misses of all processes share one query. Unknown products are cached too.
    async fn price(&self, id: i32) -> Result<Option<i64>, BoxError> {
        let options = LoadOptions::new(10 * MINUTE).absent_ttl(MINUTE).jitter(0.1);
        let query = || async move {
            let sql = "SELECT cents FROM products WHERE id = $1";
            self.database.query_opt(sql, &[&id]).await?.map(|row| row.try_get(0)).transpose()
        };
        Ok(self.cache.get_or_load_optional(format!("price:{id}"), options, query).await?)
    }

    /// The deletion follows the commit. It also keeps a running load from storing the old price.
    async fn set_price(&self, id: i32, cents: i64) -> Result<(), BoxError> {
        let sql = "INSERT INTO products VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET cents = $2";
        self.database.execute(sql, &[&id, &cents]).await?;
        self.cache.delete(format!("price:{id}")).await?;
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let [_, cache_url, database_url] = &Vec::from_iter(std::env::args())[..] else {
        return Err("usage: cache-aside RINGLANE_URL POSTGRESQL_URL".into());
    };
    let (database, connection) =
        tokio_postgres::connect(database_url, tokio_postgres::NoTls).await?;
    tokio::spawn(connection);
    let table = "CREATE TEMPORARY TABLE products (id int PRIMARY KEY, cents bigint NOT NULL)";
    database.batch_execute(table).await?;
    let products = Arc::new(Products { cache: Client::connect(cache_url).await?, database });

    for cents in [1999, 1499] {
        products.set_price(7, cents).await?;
        let mut readers = JoinSet::new();
        for products in std::iter::repeat_n(products.clone(), 100) {
            readers.spawn(async move { products.price(7).await });
        }
        let mut prices = readers.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
        prices.dedup();
        println!("100 readers: {prices:?}, queries so far: {}", products.cache.counters().loads);
    }
    let prices = [products.price(8).await?, products.price(8).await?];
    println!("unknown product: {prices:?}, queries so far: {}", products.cache.counters().loads);
    Ok(())
}
