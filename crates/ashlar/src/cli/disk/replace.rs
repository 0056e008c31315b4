//! `ashlar disk replace`: a new disk comes in, the old one goes, and where that is wished its end is waited for.

use crate::cli::drain::{self, How};
use crate::cli::output;
use anyhow::Result;
use ashlar::disk_replace::{self, WayOut};
use ashlar::operator::Member;
use ashlar_api::topology::{REPLACE_DISK, ReplaceDisk};
use ashlar_host::Host;
use ashlar_types::DiskId;

/// Replaces `old` by a disk in a directory of its node, or says what that would mean.
pub(crate) async fn replace(
    host: &Host,
    member: &Member,
    old: DiskId,
    directory: &str,
    how: How,
    detach: bool,
) -> Result<()> {
    let before = member.overview().await?;
    let replaced = match how.dry_run {
        true => disk_replace::foresee(member, old, directory).await?,
        false => disk_replace::replace(member, old, directory).await?,
    };
    print!("{}", output::replacement(&replaced, old, directory, how.json)?);
    drain::check(&replaced.change)?;
    if how.wait || detach {
        let request =
            ReplaceDisk { disk: old.to_string(), directory: directory.to_owned(), dry_run: false };
        drain::check_scheduled(member.api().call(&REPLACE_DISK, &request).await, how)?;
    }
    if !how.wait {
        return Ok(());
    }
    drain::wait(host, member, &[old], &replaced.change, &before, how).await?;
    if replaced.way_out != WayOut::Removed {
        drain::check(&disk_replace::strike_off(host, member, old).await?)?;
    }
    if !how.json {
        println!(
            "disk {old} was removed and can be detached; replace its path with {directory} in the node's configuration"
        );
    }
    Ok(())
}
