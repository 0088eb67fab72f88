//! `docs/08-integrations/07-kubernetes.md`. The worker is a virtual machine, and the control plane runs in a host of the lab.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use netlab::Process;

use super::guide::{Guide, Server, containers_root, output};
use super::roots::make_sleeper;
use testkit::cluster::assets::RootKind;
use testkit::eventually;

const PAGE: &str = include_str!("../../../docs/08-integrations/07-kubernetes.md");
const FUNCTIONS: &str = include_str!("../../../src/operator/request/kubernetes.sh");
const DISK: [(&str, &str); 1] = [("state", "S4EWNX0R")];

const CERTIFICATES: &str = "
    cat >/root/kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.77.0.3}
nodeRegistration: {criSocket: 'unix:///run/none'}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short | cut -d - -f 1)
END
    kubeadm init phase certs all --config /root/kubeadm.yaml
    kubeadm init phase kubeconfig all --config /root/kubeadm.yaml
    mkdir /root/.kube; cp /etc/kubernetes/super-admin.conf /root/.kube/config";
const DAEMONS: [(&str, &str); 4] = [
    ("etcd", "etcd --data-dir /var/lib/etcd/lab"),
    (
        "api",
        "env -C /etc/kubernetes/pki kube-apiserver --advertise-address 10.77.0.3 --etcd-servers http://127.0.0.1:2379 \
         --authorization-mode Node,RBAC --enable-admission-plugins NodeRestriction --enable-bootstrap-token-auth \
         --client-ca-file ca.crt --tls-cert-file apiserver.crt --tls-private-key-file apiserver.key \
         --service-account-key-file sa.pub --service-account-signing-key-file sa.key --service-account-issuer lab \
         --service-cluster-ip-range 10.96.0.0/12",
    ),
    (
        "controllers",
        "env -C /etc/kubernetes/pki kube-controller-manager --kubeconfig ../super-admin.conf --leader-elect=false \
         --secure-port 0 --root-ca-file ca.crt --cluster-signing-cert-file ca.crt --cluster-signing-key-file ca.key \
         --node-monitor-grace-period 5m",
    ),
    (
        "scheduler",
        "kube-scheduler --kubeconfig /etc/kubernetes/super-admin.conf --leader-elect=false --secure-port 0",
    ),
];
/// What a network plugin and a registry would provide. The root has more services than a worker needs.
const MORE: &str = r#"
[group.workers]
units = { docker = "masked", "docker.socket" = "masked", etcd = "masked", chrony = "masked" }
files."/etc/cni/net.d/lab.conflist".text = """{"cniVersion": "1.0.0", "name": "lab", "plugins": [
    {"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.88.0.0/24"}},
    {"type": "portmap", "capabilities": {"portMappings": true}}]}"""
"#;
const IMPORT: &str = "
    ctr -n k8s.io images import --base-name localhost/box /srv/sleeper.tar
    ctr -n k8s.io images tag localhost/box:1 $(containerd config dump | sed -n 's/.*sandbox_image = .\\(.*\\).$/\\1/p')";
const DEPLOYMENT: &str = "kubectl apply -f - <<END
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - {name: web, image: 'localhost/box:1', args: [httpd, -f, -h, /etc], ports: [{containerPort: 80, hostPort: 80}]}
END";
const CORDON: &str =
    "kubectl get node w1 -o jsonpath='{.spec.unschedulable} {.metadata.annotations.bootfabric/rollout}'";

fn programs() -> PathBuf {
    model::paths::assets_directory().join("servers/kubernetes/bin")
}

/// Returns the root with a kubelet, kubectl and a container image.
fn worker_root(directory: &Path) -> anyhow::Result<PathBuf> {
    ensure!(programs().join("kubelet").exists(), "Kubernetes is missing: run tests/setup.sh soak");
    let root = directory.join("kube.tar");
    fs::copy(containers_root()?, &root)?;
    make_sleeper(&directory.join("sleeper.tar"))?;
    let append = |from: &Path, to: &str, names: &[&str]| {
        let mut tar = Command::new("tar");
        tar.args(["--owner=0", "--group=0", &format!("--transform=s,^,./{to}/,"), "-rf"]).arg(&root);
        output(tar.arg("-C").arg(from).args(names))
    };
    append(&programs(), "usr/bin", &["kubelet", "kubectl"])?;
    append(directory, "srv", &["sleeper.tar"])?;
    Ok(root)
}

fn start_control_plane(server: &Server) -> anyhow::Result<Vec<Process>> {
    for name in ["kubeadm", "kubectl", "kube-apiserver", "kube-controller-manager", "kube-scheduler"] {
        fs::copy(programs().join(name), server.root.join("usr/bin").join(name))?;
    }
    server.run(CERTIFICATES)?;
    let mut daemons = Vec::new();
    for (name, words) in DAEMONS {
        daemons.push(server.start(name, words)?);
        if name == "api" {
            server.wait("kubectl get --raw /readyz", "ok")?;
        }
    }
    server.run("kubeadm init phase bootstrap-token --config /root/kubeadm.yaml")?;
    Ok(daemons)
}

/// Waits until the worker's port 80 leads to a pod. Returns the pod's name.
fn pod_on_port_80(server: &Server) -> anyhow::Result<String> {
    eventually("a pod on port 80", crate::vm::guide::TIMEOUT, || {
        let name = server.run(
            "timeout 20 busybox wget -qO- http://10.77.0.11/hostname || { kubectl describe pods; false; }",
        )?;
        ensure!(name.starts_with("web-"), "{name}");
        Ok(name)
    })
}

/// Checks the drain against a disruption budget and against an administrator, with the rights of the page's account.
fn check_drain(server: &Server) -> anyhow::Result<()> {
    let functions =
        format!("rm -f /etc/kubernetes/admin.conf; export KUBECONFIG=/mnt/rollout.conf\n{FUNCTIONS}");
    let pod = pod_on_port_80(server)?;
    server.run("kubectl create pdb web --selector app=web --min-available 1")?;
    let set_gpus = |count: u8| {
        let resources = format!(r#"{{"example.com/gpu": "{count}"}}"#);
        let status = format!(r#"{{"status": {{"capacity": {resources}, "allocatable": {resources}}}}}"#);
        server.run(&format!("kubectl patch node w1 --subresource status -p '{status}'"))
    };
    set_gpus(8)?;
    ensure!(server.call(&functions, "w1", "drain 10")? == 75);
    ensure!(server.run(CORDON)? == "true yes");
    ensure!(server.call(&functions, "w1", "is_as_before")? == 0);
    server.run("kubectl taint node w1 broken:NoSchedule")?;
    ensure!(server.call(&functions, "w1", "is_as_before")? == 1);
    server.run("kubectl taint node w1 broken-")?;
    set_gpus(7)?;
    ensure!(server.call(&functions, "w1", "is_as_before")? == 1);
    ensure!(server.call(&functions, "w1", "resume")? == 0);
    ensure!(server.run(CORDON)?.is_empty() && pod_on_port_80(server)? == pod);

    server.run(
        "kubectl delete pdb web; mkdir -p /etc/kubernetes/manifests; : >/etc/kubernetes/manifests/etcd.yaml",
    )?;
    server.run("kubectl -n kube-system run etcd-w1 --image localhost/none:1 --image-pull-policy Never -l component=etcd")?;
    ensure!(server.call(&functions, "w1", "drain 300")? == 75 && server.run(CORDON)?.is_empty());
    server.run("kubectl -n kube-system delete pod etcd-w1 --force; rm /etc/kubernetes/manifests/etcd.yaml; kubectl cordon w1")?;
    ensure!(server.call(&functions, "w1", "drain 300")? == 0);
    ensure!(server.call(&functions, "w1", "resume")? == 0);
    ensure!(server.run(CORDON)? == "true");
    ensure!(server.call(&functions, "unknown", "drain 10")? == 1);
    ensure!(server.call(&functions, "unknown", "resume")? == 0);
    Ok(())
}

#[test]
#[ignore = "soak: three boots of a kubelet"]
fn a_worker_joins_stays_the_same_node_and_is_drained() -> anyhow::Result<()> {
    let Some(guide) = Guide::new("kubernetes", PAGE, Some("kube"), worker_root)? else { return Ok(()) };
    let server = guide.server(&containers_root()?)?;
    let _daemons = start_control_plane(&server)?;
    server.run(guide.commands("kubeadm token create")?)?;
    fs::write(guide.directory.join("more.toml"), MORE)?;
    guide.open_secrets()?;
    guide.set()?;
    guide.lab.log("the control plane runs");

    let worker = guide.power_on(&guide.spec("w1", 11)?, &DISK)?;
    guide.wait_for_boot(&worker)?;
    guide.lab.ssh(&worker, &format!("set -e{IMPORT}"))?;
    server.run(DEPLOYMENT)?;
    pod_on_port_80(&server)?;
    guide.lab.log("a pod has port 80");

    // Only the worker can boot it.
    guide.lab.origin.process.signal(nix::sys::signal::Signal::SIGSTOP)?;
    let other = guide.lab.cluster.power_on("other", None)?;
    other.booted(RootKind::Busybox)?;
    ensure!(other.machine.console().contains("10.77.0.11:7780"), "{}", other.machine.describe());
    guide.lab.origin.process.signal(nix::sys::signal::Signal::SIGCONT)?;
    other.machine.kill()?;
    guide.lab.log("the worker has booted another machine");

    let identity = "kubectl get nodes -o jsonpath='{.items[*].metadata.uid}'; kubectl get csr -o name";
    let before = server.run(identity)?;
    guide.lab.ssh(&worker, "sync")?;
    worker.machine.kill()?;
    let worker = guide.power_on(&guide.spec("w1-again", 11)?, &DISK)?;
    guide.wait_for_boot(&worker)?;
    let boot = guide.lab.ssh(&worker, "cat /proc/sys/kernel/random/boot_id")?;
    server.wait("kubectl get node w1 -o jsonpath='{.status.nodeInfo.bootID}'", &boot)?;
    let pod = pod_on_port_80(&server)?;
    ensure!(server.run(identity)? == before, "it has joined again");
    guide.lab.log("after a power cycle it is the same node");

    guide.lab.origin.operate(&[
        "rollout",
        "start",
        "kube@2",
        "--yes",
        "--group",
        "workers",
        "--drain",
        "kubernetes",
    ])?;
    let mut was_cordoned = false;
    guide.follow_rollout(|| {
        was_cordoned |= server.run(CORDON)? == "true yes";
        Ok(())
    })?;
    ensure!(was_cordoned && server.run(CORDON)?.is_empty());
    ensure!(pod_on_port_80(&server)? != pod, "the pod was not evicted");
    guide.expect(&worker, "grep -o lab.release=2 /proc/cmdline", "lab.release=2")?;
    check_drain(&server)
}
