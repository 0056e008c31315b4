//! The memory that nodes need for a large transfer.

use crate::cluster::{Cluster, Ground};
use anyhow::{Context, Result, ensure};
use ashlar_load::{Call, Client, Content, Payload, Verifier, launcher, process};
use ashlar_record::BUCKET;
use http::Method;
use std::path::Path;
use std::time::Duration;
use tokio::process::{Child, Command};

const GATEWAY_GROWTH_MAX_MIB: u64 = 64;
/// Half of what each node stores. The buffers of a shard store grow while its disk is slow.
const DATA_NODE_GROWTH_MAX_MIB: u64 = 128;

/// Writes and reads 1 GiB through a gateway without disks (S5).
pub(crate) async fn a_gigabyte_costs_no_memory(ground: &Ground) -> Result<String> {
    let cluster = Cluster::start(ground).await?;
    let (gateway, endpoint) = join_gateway(ground, &cluster.nodes()[0].config).await?;
    let client = Client::new(&[endpoint], cluster.credentials());
    client.create_bucket(BUCKET).await?;
    let mut pids = vec![gateway.id().context("the gateway has exited")?];
    pids.extend(cluster.nodes().iter().map(|node| node.pid));
    let growth = growth_in_mib(&pids, put_and_get(&client)).await?;
    let (gateway, data_nodes) = (growth[0], &growth[1..]);
    let report = format!("the gateway grew by {gateway} MiB, and the data nodes by {data_nodes:?}");
    ensure!(gateway <= GATEWAY_GROWTH_MAX_MIB, "{report}");
    ensure!(data_nodes.iter().all(|mib| *mib <= DATA_NODE_GROWTH_MAX_MIB), "{report}");
    Ok(report)
}

/// Returns the new gateway's process and S3 endpoint. `member` is the configuration file of a node.
async fn join_gateway(ground: &Ground, member: &Path) -> Result<(Child, String)> {
    let [s3, internal, admin] = [2, 3, 4].map(|step| format!("127.0.0.1:{}", ground.port + step));
    let config = format!(
        "name = 'gateway'\ndir = 'gateway'\nroles = ['gateway']\n\
         s3.listen = '{s3}'\ninternal.listen = '{internal}'\nadmin.listen = '{admin}'\n"
    );
    std::fs::write(ground.data().join("gateway.toml"), config)?;
    let ashlar = |arguments: &str| {
        let mut command = Command::new(&ground.binary);
        command.args(arguments.split(' ')).current_dir(ground.data()).kill_on_drop(true);
        command
    };
    let token = output_of(ashlar("token").arg(member)).await?;
    std::fs::write(ground.data().join("token"), token)?;
    let seed = internal_address(&std::fs::read_to_string(member)?)?;
    output_of(&mut ashlar(&format!("node join {seed} --token-file token --config gateway.toml")))
        .await?;
    let mut server = ashlar("server --config gateway.toml --no-bootstrap");
    let (child, _) = launcher::start(&mut server, &ground.dir.join("gateway.log"), "ready").await?;
    Ok((child, format!("http://{s3}")))
}

fn internal_address(config: &str) -> Result<String> {
    let config: toml::Value = toml::from_str(config)?;
    let address = config.get("internal").and_then(|section| section.get("listen")?.as_str());
    address.map(str::to_owned).context("the member has no internal address")
}

async fn output_of(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.output().await?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

async fn put_and_get(client: &Client) -> Result<()> {
    let content = Content::of_key("gigabyte", 1, 1 << 30);
    let call = |method| Call::new(method, BUCKET, "gigabyte").within(Duration::from_secs(90));
    let put = call(Method::PUT).payload(Payload::Content(content));
    client.expect(put).await.context("writing a GiB")?;
    client.verify(call(Method::GET), Verifier::whole(content)).await.context("reading a GiB")?;
    Ok(())
}

/// The greatest growth of each process's resident memory during `work`.
async fn growth_in_mib(pids: &[u32], work: impl Future<Output = Result<()>>) -> Result<Vec<u64>> {
    let resident = |pid: &u32| {
        process::resident_bytes(*pid).with_context(|| format!("process {pid} has exited"))
    };
    let before = pids.iter().map(resident).collect::<Result<Vec<_>>>()?;
    let mut highest = before.clone();
    tokio::pin!(work);
    loop {
        tokio::select! {
            biased;
            done = &mut work => break done?,
            () = tokio::time::sleep(Duration::from_millis(20)) => {}
        }
        for (high, pid) in highest.iter_mut().zip(pids) {
            *high = (*high).max(resident(pid)?);
        }
    }
    Ok(highest.iter().zip(&before).map(|(high, before)| (high - before) >> 20).collect())
}
