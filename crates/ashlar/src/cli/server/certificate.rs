//! Reloads the S3 certificate when its files change, and on SIGHUP.
//!
//! The contents are compared, because Kubernetes and certbot renew a certificate by replacing a symbolic link.

use ashlar::config::NodeConfig;
use ashlar::node::RunningNode;
use ashlar_host::Host;
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::Signal;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Watcher {
    host: Host,
    files: Vec<PathBuf>,
    /// `None` if a file could not be read.
    contents: Option<Vec<Vec<u8>>>,
}

impl Watcher {
    /// Call this before the node starts, so that a change during the start is noticed.
    pub(super) async fn new(host: &Host, config: &NodeConfig) -> Self {
        let files = config.s3.tls_cert.iter().chain(&config.s3.tls_key).cloned().collect();
        let mut watcher = Self { host: host.clone(), files, contents: None };
        watcher.has_changed().await;
        watcher
    }

    pub(super) async fn run(mut self, node: &RunningNode, hangups: &mut Signal) {
        loop {
            let is_requested = tokio::select! {
                biased;
                Some(()) = hangups.recv() => true,
                () = self.host.clock.sleep(CHECK_INTERVAL) => false,
            };
            if self.has_changed().await || is_requested {
                reload(node, if is_requested { "SIGHUP" } else { "files changed" });
            }
        }
    }

    async fn has_changed(&mut self) -> bool {
        let (disk, files) = (self.host.disk.clone(), self.files.clone());
        let read = move || files.iter().map(|file| disk.read(file).ok()).collect();
        let contents = self.host.tasks.run_blocking(read).await;
        std::mem::replace(&mut self.contents, contents) != self.contents
    }
}

fn reload(node: &RunningNode, cause: &str) {
    match node.reload_certificates() {
        Ok(true) => tracing::info!("{cause}: reloaded the S3 certificate"),
        Ok(false) => tracing::info!("{cause}: no S3 certificate is configured; nothing to reload"),
        Err(error) => tracing::error!("{cause}: keeping the previous S3 certificate: {error:#}"),
    }
}
