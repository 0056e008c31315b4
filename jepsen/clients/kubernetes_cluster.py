"""Kubernetes on one machine: etcd, the control plane, a kubelet, kube-proxy, containerd and dnsmasq.

It runs in private namespaces, so it has no route to the outside and all of it ends with the test.
"""

import contextlib
import json
import os
import secrets
import signal
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from deployment import certificate
from launcher import run, succeeds, wait

ADDRESS = "10.200.0.1"
API = f"https://{ADDRESS}:6443"
# The kubelet would set these for the whole machine. It gets private files that already have its values.
SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
CONTAINERD = """version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "{directory}" }}
"""


def run_isolated(**environment: str) -> int:
    """Runs this program again in new namespaces. The shell is their first process, and reaps orphans."""
    unshare = ["unshare", "--net", "--mount-proc", "--pid", "--uts", "--kill-child"]
    command = ["nice", *unshare, "bash", "-c", '"$@"; exit', "init", sys.executable, "-uB", *sys.argv]
    inherited = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    return subprocess.call(command, env=inherited | environment)


class Kubernetes:
    """Start it only inside `run_isolated`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.token = secrets.token_hex(16)
        self.certificate, self.key = certificate(directory / "api", ADDRESS)
        self.tls = ssl.create_default_context(cafile=self.certificate)
        config = {
            "clusters": [{"name": "test", "cluster": {"server": API, "certificate-authority": str(self.certificate)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.config = self.write("kubeconfig", json.dumps(config))
        os.environ.update(KUBECONFIG=str(self.config), HOME=str(directory))

    @contextlib.contextmanager
    def running(self, images: Path, pause: str) -> Iterator["Kubernetes"]:
        """`images` is an archive from `docker save`, and `pause` names an image in it that only sleeps."""
        self.prepare_namespaces()
        try:
            self.start_control_plane()
            self.start_node(images, pause)
            threading.Thread(target=self.serve_names, daemon=True).start()
            yield self
        except Exception:
            for log in [*self.directory.glob("*.log"), *Path("/var/log/pods").glob("*/*/*.log")]:
                print(f"--- {log}\n{log.read_text()[-2000:]}")
            subprocess.call(["kubectl", "get", "pods"])
            raise

    def items(self, kind: str, group: str = "api/v1") -> list[dict]:
        headers = {"Authorization": f"Bearer {self.token}"}
        request = urllib.request.Request(f"{API}/{group}/namespaces/default/{kind}", headers=headers)
        with urllib.request.urlopen(request, context=self.tls, timeout=120) as response:
            return json.load(response)["items"]

    def add_volume(self, name: str) -> None:
        path = self.directory / "volumes" / name
        path.mkdir(parents=True)
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
        spec = {
            "capacity": {"storage": "1Ti"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
        }
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
        run("kubectl", "create", "--validate=false", "-f-", input=json.dumps(volume))

    def prepare_namespaces(self) -> None:
        assert os.getppid() == 1 and len(run("ip", "route")) == 0, "not in private namespaces"
        for target in "/run", "/var/lib", "/var/log":
            private = self.directory / Path(target).name
            private.mkdir()
            run("mount", "--no-mtab", "--bind", private, target)
        for name, value in SYSCTLS.items():
            run("mount", "--bind", self.write(Path(name).name, str(value)), f"/proc/sys/{name}")
        run("hostname", "machine")
        links = ["link set lo up", "link add pods type bridge", "link set pods address 02:00:00:00:00:01 up"]
        routes = [f"address add {ADDRESS}/24 dev pods", "route add 10.201.0.0/24 dev pods"]
        run("ip", "-batch", "-", input="\n".join(links + routes))

    def start_control_plane(self) -> None:
        self.start("etcd --data-dir=/var/lib/etcd --unsafe-no-fsync")
        tokens = self.write("tokens", f"{self.token},admin,admin,system:masters")
        self.start(
            f"kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={ADDRESS}",
            f"--tls-cert-file={self.certificate} --tls-private-key-file={self.key} --token-auth-file={tokens}",
            f"--service-account-key-file={self.key} --service-account-signing-key-file={self.key}",
            f"--service-account-issuer={API} --service-cluster-ip-range=10.201.0.0/24",
            "--kubelet-preferred-address-types=InternalIP",
        )
        wait("the API server", lambda: succeeds("kubectl", "get", "--raw=/readyz"))
        for program in "kube-controller-manager", "kube-scheduler":
            self.start(f"{program} --kubeconfig={self.config} --leader-elect=false --secure-port=0")

    def start_node(self, images: Path, pause: str) -> None:
        addresses = {"type": "host-local", "subnet": "10.200.0.0/24"}
        bridge = {"type": "bridge", "bridge": "pods", "isGateway": True, "ipam": addresses}
        self.write("pods.conflist", json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}))
        config = self.write("containerd.toml", CONTAINERD.format(pause=pause, directory=self.directory))
        self.start(f"containerd --config={config}")
        wait("containerd", lambda: succeeds("ctr", "version"))
        run("ctr", "--namespace=k8s.io", "images", "import", images)
        self.start(
            f"kubelet --kubeconfig={self.config} --node-ip={ADDRESS} --cluster-dns={ADDRESS} --resolv-conf=",
            "--cluster-domain=cluster.local --cgroups-per-qos=false --enforce-node-allocatable= --oom-score-adj=0",
            "--fail-swap-on=false --eviction-hard=memory.available<1Mi --image-gc-high-threshold=100",
            "--sync-frequency=10s --volume-plugin-dir=/var/lib/volume-plugins",
        )
        self.start(f"kube-proxy --kubeconfig={self.config} --conntrack-max-per-core=0 --oom-score-adj=0")
        wait("the node", lambda: " Ready" in run("kubectl", "get", "nodes"))

    def serve_names(self) -> None:
        """Publishes the endpoints of headless Services, as a cluster's DNS add-on does."""
        hosts = self.write("hosts", "")
        server = self.start(
            f"dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --addn-hosts={hosts}"
        )
        while True:
            time.sleep(0.5)
            records = "".join(
                f"{endpoint['addresses'][0]} {endpoint['hostname']}."
                f"{group['metadata']['labels']['kubernetes.io/service-name']}.default.svc.cluster.local\n"
                for group in self.items("endpointslices", "apis/discovery.k8s.io/v1")
                for endpoint in group["endpoints"] or []
                if "hostname" in endpoint and endpoint["conditions"]["ready"]
            )
            if records != hosts.read_text():
                hosts.write_text(records)
                server.send_signal(signal.SIGHUP)

    def start(self, *parts: str) -> subprocess.Popen:
        command = " ".join(parts).split()
        with open(self.directory / f"{command[0]}.log", "wb") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    def write(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.write_text(text)
        return path
