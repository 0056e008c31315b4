//! The `ashlar` executable: parses the command line and runs the command.
#![expect(clippy::print_stdout, reason = "a command-line tool answers on standard output")]

mod cli;
mod logging;
mod ownership;
mod permissions;
mod traces;

use anyhow::{Context, Result};
use ashlar::process;
use cli::{Cli, run};
use logging::log_to_stderr;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    configure_huge_pages();
    let cli = cli::parser::parse(std::env::args_os()).unwrap_or_else(|error| error.exit());
    match execute(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // If standard error cannot be written, the exit status still reports the failure.
            drop(writeln!(std::io::stderr(), "ashlar: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// mimalloc's `no_thp` disables transparent huge pages for the whole process, but the shard store's buffers need them.
///
/// They stay disabled with pages of 64 KiB, where one has 512 MiB and the kernel may back the allocator's arenas with them.
#[cfg(target_os = "linux")]
#[expect(clippy::disallowed_methods, reason = "a property of the kernel, not a file of ours")]
fn configure_huge_pages() {
    let size = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size");
    let is_oversized =
        size.is_ok_and(|text| text.trim().parse().is_ok_and(|bytes: u64| bytes > 2 << 20));
    let _may_be_unsupported = rustix::thread::disable_transparent_huge_pages(is_oversized);
}

fn execute(cli: Cli) -> Result<()> {
    let endpoint = match &cli.command {
        cli::Command::Server(args) => {
            args.prepare_signals()?;
            args.otlp_endpoint.as_deref()
        }
        _ => {
            exit_quietly_on_closed_output();
            None
        }
    };
    let traces = endpoint.map(traces::Traces::start).transpose()?;
    log_to_stderr(cli.log_format, traces.as_ref());
    process::allow_open_files();
    permissions::restrict_new_files();
    run_to_end(run(cli.command))
}

/// `println!` panics when the reader of a pipe has ended, as `head` does. Exit as if by SIGPIPE instead.
///
/// The signal itself stays ignored, because a closed connection could raise it too.
fn exit_quietly_on_closed_output() {
    const KILLED_BY_SIGPIPE: i32 = 141;
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or_default();
        if message.starts_with("failed printing to stdout: Broken pipe") {
            std::process::exit(KILLED_BY_SIGPIPE);
        }
        report(panic);
    }));
}

/// How long what is still asked of disks may take when all else has ended.
const LAST_CALLS: Duration = Duration::from_secs(5);

/// Runs a command. A disk that does not answer then is waited for no longer: the process would never end, and its supervisor never
/// start it again.
fn run_to_end<T>(command: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let done = runtime.block_on(command);
    runtime.shutdown_timeout(LAST_CALLS);
    done
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_host::Host;

    #[test]
    fn l1_a_disk_that_hangs_keeps_no_process_from_its_end() {
        let (answers, answer) = std::sync::mpsc::sync_channel(0);
        let ended = run_to_end(async move {
            let (asks, asked) = tokio::sync::oneshot::channel();
            Host::real().tasks.blocking(Box::new(move || {
                asks.send(()).unwrap_or_default();
                // lest the test hangs with it
                let _answered = answer.recv_timeout(6 * LAST_CALLS);
            }));
            asked.await.context("the disk is asked")
        });
        ended.expect("it ends");
        answers.send(()).expect("it was waited for");
    }
}
