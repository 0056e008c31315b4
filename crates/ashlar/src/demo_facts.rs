//! `demo.json`: the nodes, ports and keys of a demo.

use anyhow::{Context, Result};
use ashlar_host::Host;
use ashlar_types::Role;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// What `<dir>/demo.json` tells.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DemoFacts {
    /// The S3 ports of all gateways.
    pub endpoints: Vec<String>,
    /// The admin ports of all nodes, in their order.
    pub admin: Vec<String>,
    /// The root access key.
    pub access_key: String,
    /// Its secret.
    pub secret_key: String,
    /// The region.
    pub region: String,
    /// The nodes.
    pub nodes: Vec<DemoNode>,
    /// Whether each node is a process of its own.
    pub processes: bool,
}

/// A node of the demo.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DemoNode {
    /// Its name.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Its roles.
    pub roles: Vec<Role>,
    /// Its process; 0: it does not run.
    pub pid: u32,
    /// Its directories: its own, then its disks.
    pub dirs: Vec<PathBuf>,
    /// Its configuration.
    pub config: PathBuf,
}

impl DemoFacts {
    pub(crate) fn path(dir: &Path) -> PathBuf {
        dir.join("demo.json")
    }

    /// Reads what a demo has left in its directory.
    pub fn load(host: &Host, dir: &Path) -> Result<Self> {
        let path = Self::path(dir);
        let bytes = host.disk.read(&path);
        let bytes = bytes.with_context(|| {
            format!(
                "there is no demo in {}: start one, or specify its directory with --dir",
                dir.display()
            )
        })?;
        serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", path.display()))
    }

    /// Tells other shells.
    pub fn save(&self, host: &Host, dir: &Path) -> Result<()> {
        host.disk.replace_private(&Self::path(dir), &serde_json::to_vec_pretty(self)?)?;
        Ok(())
    }

    /// The node of a name.
    pub fn node_mut(&mut self, name: &str) -> Result<&mut DemoNode> {
        let names: Vec<String> = self.nodes.iter().map(|node| node.name.clone()).collect();
        let found = self.nodes.iter_mut().find(|node| node.name == name);
        found.with_context(|| {
            format!("there is no node '{name}': choose one of {}", names.join(", "))
        })
    }
}
