"""OpenTofu with the provider block of the manual. Run: test_opentofu.py BINARY

The provider calls AWS for every endpoint that the block lacks, so the test moves itself into a
network namespace with only a loopback interface.
"""

import re
import shutil
import sys
import tempfile
from pathlib import Path

from deployment import main
from isolation import isolate
from launcher import S3, run, server
from single_node import ROOT, client
from suite import check, equal

HERE = Path(__file__).resolve().parent
MANUAL = HERE.parents[1] / "docs/use/terraform.md"
TOOLS = HERE.parents[1] / "target/tools-opentofu"


def tofu(directory, *arguments):
    environment = {
        "HOME": directory,
        # Each command starts the provider several times; collect less garbage while it loads.
        "GOGC": "800",
        "AWS_ACCESS_KEY_ID": ROOT["access_key"],
        "AWS_SECRET_ACCESS_KEY": ROOT["secret_key"],
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    run(TOOLS / "bin/tofu", *arguments, "-no-color", "-input=false", cwd=directory, env=environment)


@check
def apply_and_update_leave_empty_plans_and_destroy_leaves_nothing(directory):
    provider = re.search(r"```hcl\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    Path(directory, "provider.tf").write_text(provider.replace("127.0.0.1:9001", S3))
    shutil.copy(HERE / "opentofu.tf", directory)
    s3, iam = client(ROOT), client(ROOT, "iam")
    with server(directory):
        run(sys.argv[1], "master-key", "export", f"{directory}/master.key", "--member", f"{directory}/node.toml")
        tofu(directory, "init", f"-plugin-dir={TOOLS}/plugins")
        for stage in ["first", "second"]:
            tofu(directory, "apply", "-auto-approve", f"-var=stage={stage}")
            tofu(directory, "plan", "-detailed-exitcode", f"-var=stage={stage}")
            equal([tag["Key"] for tag in s3.get_bucket_tagging(Bucket="site")["TagSet"]], [stage, "stage"])
        # force_destroy overrides a retention or a legal hold, but not both on one version.
        s3.put_object(Bucket="locked", Key="retained")
        s3.put_object(Bucket="locked", Key="held", ObjectLockLegalHoldStatus="ON")
        s3.put_object_retention(Bucket="locked", Key="held", Retention={}, BypassGovernanceRetention=True)
        tofu(directory, "destroy", "-auto-approve", "-var=stage=second")
        equal([s3.list_buckets()["Buckets"], iam.list_users()["Users"], iam.list_roles()["Roles"]], [[], [], []])


if __name__ == "__main__":
    isolate()
    main(tempfile.TemporaryDirectory)
