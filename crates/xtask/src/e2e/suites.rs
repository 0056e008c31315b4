//! The table of end-to-end suites. Durations and loads are estimates for two slow cores.

use crate::pool::Needs::{self, HostNetwork, IdleMachine, Load};
use crate::python;
use crate::tiers::Tier;
use anyhow::Result;
use std::path::PathBuf;

pub(super) struct Group {
    pub(super) name: &'static str,
    /// The lowest tier that runs the group.
    pub(super) tier: Tier,
    pub(super) suites: &'static [Suite],
}

pub(super) struct Suite {
    pub(super) name: &'static str,
    pub(super) program: Program,
    /// The duration of each of its jobs.
    pub(super) seconds: u32,
    pub(super) needs: Needs,
}

#[derive(Clone, Copy)]
pub(super) enum Program {
    /// A script that takes `demo.json`. These share one job and one demo, and run in the order of the table.
    OnDemo(&'static str),
    /// `jepsen/clients/test_NAME.py` in this Python environment. It takes the binary and starts its own servers.
    Script(fn() -> Result<PathBuf>),
    /// Sequences of the operator test, divided among `parts` jobs.
    Operator { arguments: &'static str, parts: u32 },
    /// A program in `target/debug`, with its arguments.
    Harness(&'static str),
}

/// Each deep group must take well under 45 minutes.
pub(super) const GROUPS: &[Group] = &[
    Group { name: "quick", tier: Tier::Quick, suites: QUICK },
    Group { name: "cluster", tier: Tier::Cluster, suites: CLUSTER },
    deep(
        "deep-console",
        &[
            script("console-pages", 200, Load(150)),
            script("console-targets", 60, Load(100)),
            script("console-history", 150, Load(100)),
            script("console-search", 20, Load(100)),
        ],
    ),
    deep("deep-history", &[script("history-scale", 900, IdleMachine).with(python::for_delta_lake)]),
    deep("deep-migration", &[script("migration", 1200, IdleMachine)]),
    deep(
        "deep-minio",
        &[
            script("migration-objects", 200, Load(100)),
            script("migration-job", 200, Load(100)),
            script("mc", 120, Load(70)),
            script("minio-rights", 120, Load(100)),
        ],
    ),
    deep(
        "deep-sites",
        &[
            script("replication-faults", 50, Load(90)),
            script("sites", 80, Load(100)),
            script("replication-remote", 150, IdleMachine),
            script("sites-demo", 245, IdleMachine),
        ],
    ),
    deep(
        "deep-integrations",
        &[
            script("brokers", 300, Load(100)).with(python::for_brokers),
            script("sign-on", 150, Load(70)).with(python::for_sign_on),
            script("external-key", 150, Load(50)),
            script("opentofu", 150, Load(70)),
            script("proxies", 40, Load(70)),
            script("jets3t", 15, Load(100)),
            script("vault", 60, Load(30)),
        ],
    ),
    deep(
        "deep-disks",
        &[
            script("space", 600, Load(120)),
            script("full-replacement", 300, Load(80)),
            script("restore", 150, Load(40)),
            script("hung-disks", 360, IdleMachine),
        ],
    ),
    deep(
        "deep-operator",
        &[
            operator("operator", "--scripted --seeds 3,73,93,120", 13, 150, Load(25)),
            operator("operator-long", "--deep", 8, 300, Load(50)),
        ],
    ),
    deep("deep-incidents", &[operator("incidents", "--seeds 1000-1019", 10, 300, Load(50))]),
    deep(
        "deep-packages",
        &[
            script("packaging", 60, Load(100)),
            script("provision-chart", 15, Load(40)),
            script("provision-clusters", 130, Load(60)),
            script("dist", 200, HostNetwork).with(python::for_sbom),
            script("containers", 400, HostNetwork),
            script("systemd", 300, HostNetwork),
        ],
    ),
    deep("deep-kubernetes", &[script("kubernetes", 900, HostNetwork)]),
    deep(
        "deep-faults",
        &[
            harness(
                "powercut",
                "ashlar-powercut --kills 16 --cuts 64 --seconds 24",
                120,
                IdleMachine,
            ),
            harness("kill-long", "ashlar-kill", 350, IdleMachine),
            harness("chaos", "ashlar-chaos smoke --seed 1", 300, HostNetwork),
        ],
    ),
];

const QUICK: &[Suite] = &[
    on_demo("boto", "boto.py", 30),
    on_demo("versions", "versions.py", 10),
    on_demo("tags", "test_tags.py", 5),
    on_demo("attributes", "test_attributes.py", 5),
    on_demo("documents", "test_documents.py", 5),
    on_demo("control", "test_control.py", 5),
    on_demo("forms", "test_forms.py", 5),
    on_demo("http", "test_http.py", 5),
    on_demo("web", "test_web.py", 5),
    on_demo("access", "test_access.py", 10),
    on_demo("iam", "test_iam.py", 15),
    script("web-identity", 10, Load(40)),
];

const CLUSTER: &[Suite] = &[
    on_demo("browser", "test_browser.py", 10),
    on_demo("access-matrix", "test_access_matrix.py", 20),
    on_demo("lakes", "lakes.py", 10),
    on_demo("cli", "cli.py", 30),
    // Last, because it verifies the metadata that the others have written, and adds a disk.
    on_demo("commands", "commands.py", 30),
    harness("kill", "ashlar-kill --short", 130, IdleMachine),
    script("access-logs", 10, Load(30)),
    // Expects a healthy status right after a write; a slow disk or node would degrade it.
    script("admin", 40, IdleMachine),
    script("changes", 50, Load(60)),
    script("console", 70, Load(130)),
    script("deploy", 100, Load(35)),
    script("disks", 100, Load(30)),
    script("encryption", 50, Load(50)),
    script("history", 60, Load(30)),
    script("undo", 60, Load(30)),
    script("inventory", 30, Load(40)),
    script("lifecycle", 40, Load(20)),
    script("manual", 200, Load(90)),
    script("minio-api", 30, Load(60)),
    script("minio-settings", 15, Load(30)),
    script("notifications", 60, Load(60)),
    script("policies", 20, Load(40)),
    script("provision", 60, Load(80)),
    script("quotas", 30, Load(20)),
    script("replication", 60, Load(80)),
    script("request-cost", 50, IdleMachine),
    script("revocation", 60, Load(70)),
    script("search", 10, Load(40)),
    script("storage-classes", 30, Load(20)),
    script("transforms", 10, Load(40)),
    script("usage", 20, Load(20)),
];

const fn deep(name: &'static str, suites: &'static [Suite]) -> Group {
    Group { name, tier: Tier::Deep, suites }
}

/// The demo's six nodes share the threads of one process, and lose their leaders if other jobs starve it.
const fn on_demo(name: &'static str, file: &'static str, seconds: u32) -> Suite {
    Suite { name, program: Program::OnDemo(file), seconds, needs: IdleMachine }
}

const fn script(name: &'static str, seconds: u32, needs: Needs) -> Suite {
    Suite { name, program: Program::Script(python::with_clients), seconds, needs }
}

const fn operator(
    name: &'static str,
    arguments: &'static str,
    parts: u32,
    seconds: u32,
    needs: Needs,
) -> Suite {
    Suite { name, program: Program::Operator { arguments, parts }, seconds, needs }
}

const fn harness(name: &'static str, line: &'static str, seconds: u32, needs: Needs) -> Suite {
    Suite { name, program: Program::Harness(line), seconds, needs }
}

impl Suite {
    const fn with(self, environment: fn() -> Result<PathBuf>) -> Self {
        Self { program: Program::Script(environment), ..self }
    }
}
