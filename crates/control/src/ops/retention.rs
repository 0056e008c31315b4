//! Holds back garbage collection for metadata backups.

use ashlar_client::{Client, Failure};
use ashlar_types::KeptFrom;

/// Garbage stays from now on, if none does already; says where the ranges are now.
pub async fn keep_from_now(client: &Client) -> Result<Vec<KeptFrom>, Failure> {
    let now = client.freed_so_far().await?;
    if client.kept_garbage().await?.is_empty() {
        client.keep_garbage(now.clone()).await?;
    }
    Ok(now)
}
