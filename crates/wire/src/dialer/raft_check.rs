//! Tells a paused peer, whose Raft connections will work again, from connections that a partition has broken.

use super::{Class, Dialer};
use ashlar_host::TaskKind;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const STEP_TIMEOUT: Duration = Duration::from_millis(200);
/// A running server answers this with its settings.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

impl Dialer {
    /// Reports that a heartbeat got no answer. Unless the peer is paused, later Raft calls use new connections.
    pub fn heartbeat_timed_out(&self, address: &str) {
        let (dialer, address) = (self.clone(), address.to_owned());
        let check = Box::pin(async move {
            if !dialer.is_paused(&address).await {
                dialer.timed_out(&address, Class::Heartbeats);
                dialer.timed_out(&address, Class::Raft);
            }
        });
        drop(self.0.host.tasks.spawn(TaskKind::Background("check Raft connections"), check));
    }

    /// Whether the peer's kernel accepts a connection on which its process does not answer.
    async fn is_paused(&self, address: &str) -> bool {
        let host = &self.0.host;
        let connected = host.clock.timeout(STEP_TIMEOUT, host.network.connect(address)).await;
        let Ok(Ok(stream)) = connected else { return false };
        let greeting = Box::pin(async {
            let mut stream = self.secure(stream).await?;
            stream.write_all(HTTP2_PREFACE).await?;
            stream.flush().await?;
            stream.read_u8().await
        });
        host.clock.timeout(STEP_TIMEOUT, greeting).await.is_err()
    }
}
