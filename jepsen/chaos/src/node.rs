//! One node: a process of the program under test, in a network namespace and on a disk image of its own.
//!
//! With `--local` it has neither: a process on loopback with a directory.

use crate::switch::MTU;
use anyhow::{Context, Result, bail, ensure};
use ashlar::config::NodeConfig;
use ashlar_load::{Call, Client, Credentials, launcher};
use ashlar_powercut::machine::{attach, detach, run, shut_down, umount};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::process::Child;

const IMAGE_BYTES: u64 = 2 << 30;
/// Of a disk that is a device of its own.
const DISK_IMAGE_BYTES: u64 = 1 << 30;
/// A dev build that recovers on a busy machine is ready well before.
const READY_PATIENCE: Duration = Duration::from_secs(90);
/// A node that has no room for its metadata says its last words for some seconds, and ends.
const ENDS_WITHIN: Duration = Duration::from_secs(6);
/// Of a node, with its page cache: one that needs more is ended by the kernel, which is a finding.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// What a node may write past the page cache: so none takes the disk of all from the others.
const WRITTEN_BYTES_A_SECOND: u64 = 256 << 20;
/// A node has a cgroup of each, where this machine has them (version 1).
pub(crate) const CONTROLLERS: [&str; 3] = [DISKS, MEMORY, FREEZER];
const DISKS: &str = "blkio";
const MEMORY: &str = "memory";
pub(crate) const FREEZER: &str = "freezer";
/// Of a freezer: what its processes are told, and what they are.
pub(crate) const FREEZER_STATE: &str = "freezer.state";
pub(crate) const THAWED: &str = "THAWED";
const FROZEN: &str = "FROZEN";
const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// What a node stands on.
pub(crate) struct Ground {
    /// Its network namespace.
    pub(crate) namespace: String,
    /// Its disk image, and the loop device of it.
    pub(crate) image: PathBuf,
    pub(crate) device: PathBuf,
    /// Sectors of the device.
    pub(crate) sector_bytes: usize,
    /// Its cgroups, by their controllers.
    pub(crate) cgroups: BTreeMap<&'static str, PathBuf>,
}

impl Ground {
    /// The cgroup that bounds what it writes, where this machine has it.
    pub(crate) fn throttle(&self) -> Option<&PathBuf> {
        self.cgroups.get(DISKS)
    }

    /// The cgroup that stops its process, where this machine has it.
    pub(crate) fn freezer(&self) -> Option<&PathBuf> {
        self.cgroups.get(FREEZER)
    }

    /// Bounds what is written to its device a second; `None`: as on any day.
    pub(crate) fn bound_writes(&self, bytes: Option<u64>) -> Result<()> {
        let Some(cgroup) = self.throttle() else { return Ok(()) };
        let device = std::fs::metadata(&self.device)?.rdev();
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let bound = bytes.unwrap_or(WRITTEN_BYTES_A_SECOND);
        let file = cgroup.join("blkio.throttle.write_bps_device");
        std::fs::write(file, format!("{major}:{minor} {bound}")).context("bounding what is written")
    }
}

/// A node.
pub(crate) struct Node {
    /// What it was told.
    pub(crate) config: NodeConfig,
    /// Where everything of it lies: the mount of its image.
    pub(crate) home: PathBuf,
    /// What it stands on; none with `--local`.
    pub(crate) ground: Option<Ground>,
    /// Its log.
    pub(crate) log: PathBuf,
    /// The file that says what time it is.
    pub(crate) clock: PathBuf,
    binary: PathBuf,
    credentials: Credentials,
    child: Option<Child>,
}

impl Node {
    /// A node that was laid out and does not run.
    pub(crate) fn new(
        config: NodeConfig,
        home: PathBuf,
        ground: Option<Ground>,
        results: &Path,
        binary: &Path,
        credentials: Credentials,
    ) -> Self {
        let name = config.name();
        Self {
            log: results.join(format!("{name}.log")),
            clock: results.join(format!("{name}.clock")),
            config,
            home,
            ground,
            binary: binary.to_owned(),
            credentials,
            child: None,
        }
    }

    /// What people call it.
    pub(crate) fn name(&self) -> String {
        self.config.name()
    }

    /// The program that it runs, from its next start on.
    pub(crate) fn program(&self) -> &Path {
        &self.binary
    }

    /// Puts another program in its place.
    pub(crate) fn install(&mut self, program: &Path) {
        program.clone_into(&mut self.binary);
    }

    /// Whether it was started and not stopped.
    pub(crate) fn runs(&self) -> bool {
        self.child.is_some()
    }

    /// Writes down its configuration, which it reads when it starts.
    pub(crate) fn keep_config(&self) -> Result<()> {
        let text = toml::to_string_pretty(&self.config)?;
        std::fs::write(self.home.join("node.toml"), text).context("writing a configuration")
    }

    /// Builds a disk in, empty: a device of its own where this machine can; its directory.
    pub(crate) fn build_in(&self, name: &str) -> Result<PathBuf> {
        let dir = self.home.join(name);
        std::fs::create_dir_all(&dir)?;
        if self.ground.is_some() {
            mount_image(&dir)?;
        }
        Ok(dir)
    }

    /// Its process.
    pub(crate) fn pid(&self) -> Result<u32> {
        let pid = self.child.as_ref().and_then(Child::id);
        pid.with_context(|| format!("{} does not run", self.name()))
    }

    /// Whether its process is there; what was seen of a process that ended by itself.
    pub(crate) fn ended(&mut self) -> Option<String> {
        let child = self.child.as_mut()?;
        let status = child.try_wait().ok().flatten()?;
        Some(format!("{} ended by itself with {status}", self.name()))
    }

    /// Behind a fault with which a node may end by itself: starts it again then, as a supervisor does; says what was seen.
    pub(crate) async fn supervise(&mut self) -> Result<Option<String>> {
        let began = Instant::now();
        while began.elapsed() < ENDS_WITHIN {
            if let Some(end) = self.ended() {
                self.start()?;
                return Ok(Some(format!("{end}, and was started again")));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(None)
    }

    /// Starts its process.
    pub(crate) fn start(&mut self) -> Result<()> {
        let mut command = match &self.ground {
            Some(ground) => {
                let mut command = tokio::process::Command::new("nsenter");
                command.arg(format!("--net=/run/netns/{}", ground.namespace)).arg(&self.binary);
                command
            }
            None => tokio::process::Command::new(&self.binary),
        };
        command.env("ASHLAR_ASSUME_SEPARATE_DEVICES", "1");
        if can_fake_time() {
            std::fs::write(&self.clock, "+0")?;
            command
                .env("LD_PRELOAD", FAKETIME)
                .env("FAKETIME_TIMESTAMP_FILE", &self.clock)
                .env("FAKETIME_NO_CACHE", "1")
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        let child = launcher::with_log(&mut command, &self.log)?
            .args(["server", "--config"])
            .arg(self.home.join("node.toml"))
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {}", self.name()))?;
        if let (Some(pid), Some(ground)) = (child.id(), &self.ground) {
            for cgroup in ground.cgroups.values() {
                std::fs::write(cgroup.join("cgroup.procs"), pid.to_string())?;
            }
        }
        self.child = Some(child);
        Ok(())
    }

    /// Waits until it says that it is ready.
    pub(crate) async fn wait_ready(&mut self) -> Result<()> {
        let began = Instant::now();
        let client = self.admin();
        loop {
            if let Some(end) = self.ended() {
                bail!("{end}: see {}", self.log.display());
            }
            let call =
                Call::new(http::Method::GET, "health", "ready").within(Duration::from_secs(2));
            let said = match client.send(call).await {
                Ok(answer) if answer.status == 200 => return Ok(()),
                Ok(answer) => String::from_utf8_lossy(&answer.body).into_owned(),
                Err(trouble) => trouble.to_string(),
            };
            ensure!(began.elapsed() < READY_PATIENCE, "{} is not ready: {said}", self.name());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The client of its admin port.
    pub(crate) fn admin(&self) -> Client {
        let address = format!("http://{}", self.config.admin.listen);
        Client::new(&[address], self.credentials.clone())
    }

    /// SIGKILL; says what was seen.
    pub(crate) async fn kill(&mut self) -> Result<String> {
        let Some(mut child) = self.child.take() else { bail!("{} does not run", self.name()) };
        let pid = child.id().unwrap_or_default();
        child.start_kill()?;
        let status = child.wait().await?;
        Ok(format!("process {pid} of {} ended with {status}", self.name()))
    }

    /// SIGTERM, and waits until it has stopped.
    pub(crate) async fn stop(&mut self) -> Result<String> {
        launcher::signal(self.pid()?, Signal::TERM)?;
        let Some(mut child) = self.child.take() else { bail!("{} does not run", self.name()) };
        let began = Instant::now();
        let status = tokio::time::timeout(READY_PATIENCE, child.wait())
            .await
            .with_context(|| format!("{} does not stop", self.name()))??;
        Ok(format!(
            "{} stopped with {status} after {:.1} s",
            self.name(),
            began.elapsed().as_secs_f64()
        ))
    }

    /// SIGSTOP; says what was seen.
    pub(crate) async fn pause(&self) -> Result<String> {
        launcher::pause(self.pid()?, READY_PATIENCE).await
    }

    /// SIGCONT.
    pub(crate) fn resume(&self) -> Result<()> {
        launcher::signal(self.pid()?, Signal::CONT)
    }

    /// Every thread stands still where it is, and no signal wakes one, not even SIGKILL; says what was seen.
    pub(crate) async fn freeze(&self) -> Result<String> {
        let state = self.freezer_state()?;
        std::fs::write(&state, FROZEN)?;
        let began = Instant::now();
        while std::fs::read_to_string(&state)?.trim() != FROZEN {
            ensure!(began.elapsed() < READY_PATIENCE, "{} does not freeze", self.name());
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        Ok(format!("the freezer of process {} is {FROZEN}", self.pid()?))
    }

    /// It goes on.
    pub(crate) fn thaw(&self) -> Result<()> {
        std::fs::write(self.freezer_state()?, THAWED).context("thawing a node")
    }

    fn freezer_state(&self) -> Result<PathBuf> {
        let freezer = self.ground.as_ref().and_then(Ground::freezer);
        Ok(freezer.context("there is no cgroup freezer")?.join(FREEZER_STATE))
    }

    /// The file system forgets what was not synced and fails from now on; says what was seen.
    pub(crate) fn lose_power(&self) -> Result<String> {
        ensure!(self.ground.is_some(), "a power cut needs a disk image");
        shut_down(&self.home)?;
        let refused = File::create(self.home.join("probe")).err();
        let refused = refused.context("the file system still takes writes after its shutdown")?;
        Ok(format!("the file system of {} says: {refused}", self.name()))
    }

    /// The power is back: the file system is mounted again. Its process must be gone.
    pub(crate) fn regain_power(&mut self) -> Result<()> {
        let ground = self.ground.as_mut().context("a power cut needs a disk image")?;
        umount(&self.home)?;
        detach(&ground.device)?;
        ground.device = attach(&ground.image, ground.sector_bytes)?;
        ground.bound_writes(None)?;
        run(Command::new("mount").arg(&ground.device).arg(&self.home)).map(drop)
    }
}

/// Whether the clock of a process can be changed.
pub(crate) fn can_fake_time() -> bool {
    Path::new(FAKETIME).exists()
}

/// Makes a host: a namespace with a device of the switch in it, and a file system.
pub(crate) fn make_ground(
    dir: &Path,
    name: &str,
    number: usize,
    tun: &str,
    pid: u32,
) -> Result<Ground> {
    let namespace = format!("{}{pid}-{name}", crate::NAMESPACE_PREFIX);
    run(Command::new("ip").args(["netns", "add", &namespace]))?;
    run(Command::new("ip").args(["link", "set", tun, "netns", &namespace]))?;
    let inside = |words: &[&str]| run(Command::new("ip").args(["-n", &namespace]).args(words));
    inside(&["link", "set", "lo", "up"])?;
    inside(&["addr", "add", &format!("{}/24", crate::address(number)), "dev", tun])?;
    inside(&["link", "set", tun, "mtu", &MTU.to_string(), "up"])?;
    let (image, home) = (dir.join(format!("{name}.image")), dir.join(name));
    std::fs::create_dir_all(&home)?;
    let is_xfs = number % 2 == 1 && ashlar_powercut::machine::has("mkfs.xfs");
    let sector_bytes = if is_xfs { 4096 } else { 512 };
    let device = make_file_system(&image, IMAGE_BYTES, is_xfs, sector_bytes)?;
    run(Command::new("mount").arg(&device).arg(&home))?;
    let cgroups = make_cgroups(&namespace)?;
    let ground = Ground { namespace, image, device, sector_bytes, cgroups };
    ground.bound_writes(None)?;
    Ok(ground)
}

fn make_cgroups(name: &str) -> Result<BTreeMap<&'static str, PathBuf>> {
    let mut cgroups = BTreeMap::new();
    for controller in CONTROLLERS {
        let cgroup = Path::new("/sys/fs/cgroup").join(controller).join(name);
        if std::fs::create_dir(&cgroup).is_ok() {
            cgroups.insert(controller, cgroup);
        }
    }
    if let Some(memory) = cgroups.get(MEMORY) {
        std::fs::write(memory.join("memory.limit_in_bytes"), MEMORY_BYTES_MAX.to_string())?;
    }
    Ok(cgroups)
}

fn make_file_system(
    image: &Path,
    bytes: u64,
    is_xfs: bool,
    sector_bytes: usize,
) -> Result<PathBuf> {
    File::create(image)?.set_len(bytes)?;
    let device = attach(image, sector_bytes)?;
    if is_xfs {
        run(Command::new("mkfs.xfs").args(["-q", "-f"]).arg(&device))?;
    } else {
        run(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&device))?;
    }
    Ok(device)
}

/// Mounts an empty disk of its own on a directory of a node. Its image lies beside the nodes, not in them.
pub(crate) fn mount_image(dir: &Path) -> Result<()> {
    let (home, name) = (dir.parent().context("a disk lies in a node")?, dir.file_name());
    let name = name.context("a disk has a name")?.to_string_lossy();
    let image = home.with_extension(format!("{name}.image"));
    let device = make_file_system(&image, DISK_IMAGE_BYTES, false, 512)?;
    run(Command::new("mount").arg(&device).arg(dir)).map(drop)
}
