//! Python environments below `target/`, and the lint of Python files.

use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Pinned, so that a new release of a package cannot fail an old commit.
const CLIENTS: [&str; 12] = [
    "minio==7.2.20",
    "boto3==1.45.15",
    "awscli==1.46.3",
    "pyarrow==27.0.0",
    "obstore==0.12.1",
    "playwright==1.66.1",
    "xxhash==4.1.0",
    "standardwebhooks==1.4.2",
    "aws-lambda-powertools==3.42.3",
    "pydantic==2.14.4",
    "duckdb==2.0.1",
    "pillow==13.1.0",
];
/// What the sign-on suite needs in addition.
const SIGN_ON: [&str; 2] = ["django==5.2.20", "django-oidc-provider==0.9.0"];
/// What the broker suite needs in addition.
const BROKERS: [&str; 6] = [
    "confluent-kafka==2.17.0",
    "nats-py==2.17.0",
    "pg8000==1.31.8",
    "pika==1.5.2",
    "redis==8.2.1",
    "scramp==1.5.0",
];
/// What the large history suite needs in addition.
const DELTA_LAKE: [&str; 2] = ["arro3-core==0.9.1", "deltalake==1.8.0"];
/// What the suite for the release files needs in addition.
const SBOM: [&str; 1] = ["cyclonedx-python-lib[json-validation]==11.14.0"];
/// The C compiler and linker of release builds.
const PACKAGING: [&str; 2] = ["cargo-zigbuild==0.25.1", "ziglang==0.17.1"];
const LINTERS: [&str; 2] = ["ruff==0.17.9", "mypy==2.5.0"];
/// Scripts in `jepsen/clients` that are older than the lint and exempt from it.
const EXEMPT: [&str; 8] =
    ["boto", "cli", "commands", "lakes", "raw", "recorded", "suite", "versions"];

/// An interpreter with the S3 clients installed.
pub(crate) fn with_clients() -> Result<PathBuf> {
    environment(Path::new("target/e2e/venv"), &CLIENTS)
}

/// An interpreter that also has an OpenID Connect provider.
pub(crate) fn for_sign_on() -> Result<PathBuf> {
    environment(Path::new("target/e2e/venv-sign-on"), &[&CLIENTS[..], &SIGN_ON[..]].concat())
}

/// An interpreter that also has the clients of the message brokers.
pub(crate) fn for_brokers() -> Result<PathBuf> {
    environment(Path::new("target/e2e/venv-brokers"), &[&CLIENTS[..], &BROKERS[..]].concat())
}

/// An interpreter that also has the Delta Lake client.
pub(crate) fn for_delta_lake() -> Result<PathBuf> {
    environment(Path::new("target/e2e/venv-delta-lake"), &[&CLIENTS[..], &DELTA_LAKE[..]].concat())
}

/// An interpreter that also has a validator for CycloneDX.
pub(crate) fn for_sbom() -> Result<PathBuf> {
    environment(Path::new("target/e2e/venv-sbom"), &[&CLIENTS[..], &SBOM[..]].concat())
}

/// An interpreter with the tools of `cargo xtask dist`.
pub(crate) fn for_packaging() -> Result<PathBuf> {
    environment(Path::new("target/packaging/venv"), &PACKAGING)
}

/// Runs ruff on the Python files, and mypy on the launcher and those outside the client tests.
pub(crate) fn lint() -> Result<()> {
    let python = environment(Path::new("target/lint/venv"), &LINTERS)?;
    let check = |tool: &str, files: &[String]| match files {
        [] => Ok(()),
        _ => run(Command::new(&python).arg("-m").args(tool.split(' ')).args(files)),
    };
    let exempt = EXEMPT.map(|name| format!("jepsen/clients/{name}.py"));
    let mut files = crate::tidy::repository_files()?;
    files.retain(|file| file.ends_with(".py") && !exempt.contains(file));
    check("ruff check --no-cache", &files)?;
    files.retain(|file| !file.starts_with("jepsen/clients/"));
    files.extend(["launcher", "on_demo"].map(|name| format!("jepsen/clients/{name}.py")));
    let mypy = "mypy --strict --ignore-missing-imports --cache-dir target/lint/mypy";
    // The operator test also imports untyped client tests.
    check(&format!("{mypy} --follow-imports=skip"), &files)
}

/// Creates a virtual environment, unless it has these packages already.
fn environment(dir: &Path, packages: &[&str]) -> Result<PathBuf> {
    let python = std::path::absolute(dir.join("bin/python"))?;
    let (stamp, wanted) = (dir.join("packages.txt"), packages.join("\n"));
    if python.exists() && std::fs::read_to_string(&stamp).is_ok_and(|found| found == wanted) {
        return Ok(python);
    }
    run(Command::new("python3").args(["-m", "venv"]).arg(dir))
        .context("the tests need python3 with its venv module")?;
    let pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
    run(Command::new(&python).args(pip).args(packages))?;
    std::fs::write(stamp, wanted)?;
    Ok(python)
}

fn run(command: &mut Command) -> Result<()> {
    println!("$ {command:?}");
    ensure!(command.status()?.success(), "{command:?} failed");
    Ok(())
}
