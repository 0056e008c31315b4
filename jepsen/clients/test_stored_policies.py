"""Policies that release ff765750 accepted. Run: test_stored_policies.py BINARY RELEASED_BINARY"""

import sys
import tempfile

from deployment import main
from launcher import server, wait
from single_node import ashlar
from suite import CHECKS, check
from test_access import allow, anonymous, denied, deny, with_object
from test_policies import Node, assume, role, service, trust

CHECKS.clear()  # The imports have registered their checks.
RELEASED = sys.argv.pop(2)


@check
def they_keep_working_and_status_names_them(directory):
    node = Node(directory)
    with server(directory, binary=RELEASED):
        (owner, public, shown), (other, shared, granted) = with_object(node), with_object(node)
        user, everyone = owner.user(), allow("s3:GetObject", f"{public}/*", Principal="*")
        exclusion = deny("s3:*", f"{public}/*", Principal={"AWS": user.arn})
        owner.share(public, everyone, exclusion, deny("s3:GetObjects", f"{public}/*", Principal="*"))
        owner.iam.update_user(UserName=user.name, NewPath="/moved/")
        session = assume(role(other, "r", trust(other.id)), other.keys)
        grant = allow("s3:GetObject", f"{shared}/*", Principal={"AWS": f"arn:aws:sts::{other.id}:assumed-role/r/job"})
        other.share(shared, grant)
    with server(directory):
        anonymous(node).head_object(**shown)
        denied(user.s3.head_object, **shown)
        service("s3", *session).head_object(**granted)
        wait("the review", lambda: "has not finished" not in ashlar("status"))
        status = ashlar("status")
        assert f"{public} would now be refused: Statement 3" in status and f"{shared} names a session" in status, status
        owner.share(public, everyone)
        other.share(shared, grant)
        wait("the next review", lambda: "the policy of" not in ashlar("status"))


if __name__ == "__main__":
    main(tempfile.TemporaryDirectory)
