//! The interface through which a gateway reaches the webhooks of transforms.

use ashlar_s3::storage::TransformRequest;
use ashlar_s3::{Content, Failure};
use async_trait::async_trait;

/// Calls webhooks.
#[async_trait]
pub trait Transformer: Send + Sync + 'static {
    /// See [`ashlar_s3::storage::Storage::transform`].
    async fn transform(
        &self,
        request: TransformRequest<'_>,
    ) -> Result<http::Response<Content>, Failure>;
}
