//! `docs/08-integrations/07-kubernetes.md`, with a case for each way in which a drain can end.

use std::fs;

use anyhow::Context;
use serde_json::Value;

use super::{BUSY, Commands, names, put, remove, rollout_of, set, wait_for_repeat};
use crate::repository::manual::block_with;
use testkit::built_root::{EMPTY_PROGRAM, Machine, Site};

const PAGE: &str = "docs/08-integrations/07-kubernetes.md";
const PODS: [(&str, &str); 3] =
    [("pods/cache", "empty-dir"), ("pods/proxy", "daemon-set"), ("pods/web", "plain")];
const IN_SERVICE: [&str; 0] = [];
const DRAINED: [&str; 2] = ["annotated", "cordoned"];

/// Returns the page's configuration without what needs a disk, a kernel or another port.
fn configuration() -> String {
    const LEFT_OUT: [&str; 6] = ["http-port", "modules.", "sysctl.", "scratch.", "keep ", "directories "];
    let shown = block_with(PAGE, "[group.workers]");
    let kept: Vec<_> =
        shown.lines().filter(|line| !LEFT_OUT.iter().any(|word| line.contains(word))).collect();
    kept.join("\n")
}

/// Follows the page up to its rollout, and returns the machine `w1`.
fn follow_page(name: &'static str) -> anyhow::Result<Option<(Site, Machine)>> {
    let Some(site) = Site::new(name, "--private")? else { return Ok(None) };
    fs::create_dir(site.cluster("node"))?;
    set(&site, &PODS);
    set(&site, &[("ready", "True"), ("etcd", "True"), ("token", "rollout.conf")]);
    site.put("usr/bin/kubectl", include_str!("kubectl.sh"))?;
    site.put("usr/bin/kubelet", EMPTY_PROGRAM)?;
    site.put("usr/lib/systemd/system/containerd.service", "[Service]\nExecStart=/bin/sh\n")?;
    site.build("kube")?;
    site.build("kube")?;

    for name in ["ca.crt", "bootstrap.conf", "rollout.conf"] {
        site.write(name, name)?;
    }
    site.write("kubelet.yaml", &block_with(PAGE, "KubeletConfiguration"))?;
    site.configure(&configuration())?;
    site.up()?;
    let machine = site.boot("w1", 11)?;
    set(&site, &[("boot-id", &machine.boot_id()?)]);
    Ok(Some((site, machine)))
}

#[test]
fn a_worker_is_drained_and_returns_to_service_when_it_is_ready() -> anyhow::Result<()> {
    let Some((site, machine)) = follow_page("kube-rollout")? else { return Ok(()) };
    set(&site, &[("pods/database", "budget")]);
    let mut steps = site.start_rollout(&rollout_of(PAGE))?;
    steps.reach("draining")?;
    steps.reach("staged")?;
    assert_eq!(names(&site, "pods"), ["database", "proxy"]);

    set(&site, &[("pods/database", "plain")]);
    steps.reach("restarting")?;
    assert_eq!(names(&site, "pods"), ["proxy"]);
    assert_eq!(names(&site, "node"), DRAINED);
    let machine = site.reboot(machine)?;
    wait_for_repeat(&site, "get node")?;
    assert_eq!(names(&site, "node"), DRAINED);

    set(&site, &[("boot-id", &machine.boot_id()?)]);
    steps.reach("healthy")?;
    assert_eq!(names(&site, "node"), IN_SERVICE);
    Ok(())
}

/// Waits until `rollout status` has the exit status `code` and prints `words`. Returns what it then says about the machine in JSON.
fn status_with(site: &Site, code: i32, words: &str) -> anyhow::Result<Value> {
    site.operator.wait_for_output("rollout status", code, &[words])?;
    let mut all = site.operator.json("rollout status")?;
    Ok(all[0]["machines"][0].take())
}

#[test]
fn the_status_says_why_a_machine_is_busy_and_a_hopeless_drain_fails() -> anyhow::Result<()> {
    let Some((site, _machine)) = follow_page("kube-status")? else { return Ok(()) };
    set(&site, &[("pods/database", "budget")]);
    site.start_rollout(&rollout_of(PAGE))?;
    let reason = "a disruption budget or a webhook keeps the pod database -n default";
    assert_eq!(status_with(&site, 1, &format!(": {reason})"))?["busy_reason"], reason);

    set(&site, &[("pods/database", "two-budgets")]);
    let failed = status_with(&site, 2, "several disruption budgets, so leave only one: database -n default")?;
    assert_eq!(failed["state"], "returned");
    assert_eq!(failed["busy_reason"], "");
    assert_eq!(names(&site, "node"), IN_SERVICE);
    Ok(())
}

#[test]
fn a_drain_that_is_busy_or_fails_leaves_the_node_in_service() -> anyhow::Result<()> {
    let Some((site, machine)) = follow_page("kube-busy")? else { return Ok(()) };
    let w1 = Commands::of(&site, &machine, &format!("{} --patience 5m", rollout_of(PAGE)))?;
    for (obstacle, code, reason) in [
        (("pods/database", "budget"), BUSY, "keeps the pod database -n default"),
        (("pods/by-hand", "no-controller"), 1, "delete it: default/by-hand"),
        (("pods/left", "orphan"), 1, "delete the pod: default/left"),
        (("uncordons", ""), BUSY, "uncordoned"),
        (("silent", ""), BUSY, "was refused"),
    ] {
        set(&site, &[obstacle]);
        w1.says("drain", code, reason);
        w1.ends("resume", 0);
        assert_eq!(names(&site, "node"), IN_SERVICE);
        // This fails if the drain has deleted the pod.
        remove(&site, obstacle.0);
    }
    // kubectl must give up before the node ends the drain, which would be a failure.
    let waited = fs::read_to_string(site.cluster("waited"))?;
    let seconds: u32 = waited.trim().strip_suffix('s').context("no timeout")?.parse()?;
    assert!((200..300).contains(&seconds), "{seconds}");

    let unknown_host = w1.on("stranger");
    unknown_host.ends("drain", 1);
    unknown_host.ends("resume", 0);

    // The page's token has expired. The administrator's file counts only if the page's is missing.
    set(&site, &[("token", "admin.conf")]);
    fs::write(machine.root.join("etc/kubernetes/admin.conf"), "admin.conf")?;
    w1.ends("drain", 1);
    fs::remove_file(machine.root.join("etc/kubernetes/rollout.conf"))?;
    w1.ends("drain", 0);
    Ok(())
}

#[test]
fn a_rollout_removes_only_its_own_cordon() -> anyhow::Result<()> {
    let Some((site, machine)) = follow_page("kube-cordon")? else { return Ok(()) };
    let own = "--resume 'ls /cluster/node >/cluster/resumed'";
    let w1 = Commands::of(&site, &machine, &format!("{} {own}", rollout_of(PAGE)))?;
    for _ in 0..2 {
        w1.ends("drain", 0);
        assert_eq!(names(&site, "node"), DRAINED);
    }
    set(&site, &[("silent", "")]);
    w1.ends("resume", 1);
    remove(&site, "silent");
    w1.ends("resume", 0);
    assert_eq!(fs::read_to_string(site.cluster("resumed"))?, "annotated\ncordoned\n");
    w1.ends("resume", 0);
    assert_eq!(names(&site, "node"), IN_SERVICE);

    // An administrator removes the annotation.
    w1.ends("drain", 0);
    remove(&site, "node/annotated");
    w1.ends("resume", 0);
    assert_eq!(names(&site, "node"), ["cordoned"]);

    // The next rollout finds it cordoned.
    set(&site, &PODS);
    w1.ends("drain", 0);
    w1.ends("resume", 0);
    assert_eq!(names(&site, "pods"), ["proxy"]);
    assert_eq!(names(&site, "node"), ["cordoned"]);
    Ok(())
}

#[test]
fn a_machine_is_healthy_when_its_node_its_kubelet_and_etcd_are_ready() -> anyhow::Result<()> {
    let Some((site, machine)) = follow_page("kube-health")? else { return Ok(()) };
    let own = "--health '! test -e /cluster/sick'";
    let w1 = Commands::of(&site, &machine, &format!("{} {own}", rollout_of(PAGE)))?;
    for obstacle in ["silent", "silent-kubelet", "sick"] {
        set(&site, &[(obstacle, "")]);
        w1.ends("health", 1);
        remove(&site, obstacle);
    }
    set(&site, &[("ready", "Unknown")]);
    w1.ends("health", 1);
    set(&site, &[("ready", "True"), ("etcd", "False")]);
    w1.ends("health", 0);

    // kubeadm gives the machine a member of etcd.
    fs::create_dir(machine.root.join("etc/kubernetes/manifests"))?;
    fs::write(machine.root.join("etc/kubernetes/manifests/etcd.yaml"), "")?;
    w1.ends("drain", BUSY);
    assert_eq!(names(&site, "node"), IN_SERVICE);
    set(&site, &[("etcd", "True")]);
    w1.ends("drain", 0);
    w1.ends("health", 0);
    set(&site, &[("etcd", "False")]);
    w1.ends("health", 1);
    Ok(())
}

#[test]
fn a_machine_is_healthy_only_with_its_devices_and_without_a_new_taint() -> anyhow::Result<()> {
    let Some((site, machine)) = follow_page("kube-devices")? else { return Ok(()) };
    let w1 = Commands::of(&site, &machine, &rollout_of(PAGE))?;
    let devices =
        |gpus: u8, memory: u8| format!(r#"{{"cpu":"2","memory":"{memory}Gi","nvidia.com/gpu":"{gpus}"}}"#);
    set(&site, &[("devices", &devices(8, 9)), ("taints", "taint:site/own "), ("kubelet", "[::1]")]);
    let slices = "gpu.nvidia.com w1 9 old-0 old-1;gpu.nvidia.com w1 10 gpu-0 gpu-1;gpu.nvidia.com w1 10 gpu-2;net.example.com w1 1 ;";
    set(&site, &[("slices", slices)]);
    w1.ends("drain", 0);
    set(&site, &[("slices", "gpu.nvidia.com w1 10 gpu-0 gpu-1;")]);
    w1.says("health", 1, "less dra/gpu.nvidia.com than the 3");
    set(&site, &[("slices", slices)]);
    for gpus in [0, 7] {
        set(&site, &[("devices", &devices(gpus, 9))]);
        w1.says("health", 1, "less nvidia.com/gpu than the 8");
    }
    let taints = "taint:site/own taint:node.kubernetes.io/unschedulable ";
    set(
        &site,
        &[("devices", &devices(8, 8)), ("taints", &format!("{taints}taint:node.cilium.io/agent-not-ready "))],
    );
    w1.says("health", 1, "the new taint:node.cilium.io/agent-not-ready");
    set(&site, &[("taints", taints)]);
    w1.ends("health", 0);
    Ok(())
}

#[test]
fn a_server_of_k3s_or_rke2_waits_for_all_members_of_etcd() -> anyhow::Result<()> {
    let Some((site, machine)) = follow_page("kube-k3s")? else { return Ok(()) };
    let w1 = Commands::of(&site, &machine, &rollout_of(PAGE))?;
    set(&site, &[("etcd-label", "true")]);
    w1.says("drain", 1, "the verb list");
    for conditions in ["Unknown,True", "True,False", ","] {
        set(&site, &[("servers", &format!("w1=True,True w2={conditions} w3=True,True "))]);
        w1.says("drain", BUSY, "not ready: w2");
    }

    // The label is missing.
    put(&machine, "var/lib/rancher/k3s/server/db/etcd/member/snap/db", "");
    set(&site, &[("etcd-label", ""), ("servers", "")]);
    w1.says("drain", BUSY, "no member w1");
    assert_eq!(names(&site, "node"), IN_SERVICE);

    fs::remove_file(machine.root.join("etc/kubernetes/rollout.conf"))?;
    put(&machine, "etc/rancher/k3s/k3s.yaml", "k3s");
    set(&site, &[("token", "k3s"), ("servers", "w1=True,True w2=True, w3=True,True ")]);
    w1.ends("drain", 0);
    w1.ends("health", 0);
    set(&site, &[("servers", "w1=True,False w2=True,True w3=True,True ")]);
    w1.says("health", 1, "not ready: w1");
    Ok(())
}
