//! Lists the known container runtimes, and reads their settings to find the directory ("store") in which each keeps its layers.

use crate::system::plan::Planner;

/// Where runtimes are that no package has installed.
const LOCAL_PROGRAMS: [&str; 3] = ["/usr/local/bin", "/usr/local/sbin", "/opt/rke2/bin"];

/// A program that stores the layers of containers.
pub(super) struct Runtime {
    programs: &'static [&'static str],
    /// The default directory of its data.
    data: &'static str,
    /// The part of that directory with the layers.
    part: &'static str,
    /// Glob patterns of its configuration files, each with the key that overrides `data`. The last value wins.
    settings: &'static [(&'static str, Key)],
    /// The runtime's services, and their options that override the files.
    services: &'static [&'static str],
    options: &'static [&'static str],
}

/// A setting in a file.
#[derive(Clone, Copy)]
enum Key {
    Json(&'static str),
    /// Dots separate the names of tables.
    Toml(&'static str),
    Yaml(&'static str),
}

/// See dockerd(8).
pub(super) const DOCKER: Runtime = Runtime {
    programs: &["dockerd"],
    data: "/var/lib/docker",
    part: "",
    settings: &[("/etc/docker/daemon.json", Key::Json("data-root"))],
    services: &["docker.service"],
    options: &["--data-root"],
};
/// See containerd-config.toml(5).
pub(super) const CONTAINERD: Runtime = Runtime {
    programs: &["containerd"],
    data: "/var/lib/containerd",
    part: "",
    settings: &[("/etc/containerd/config.toml", Key::Toml("root"))],
    services: &["containerd.service"],
    options: &["--root"],
};
/// See containers-storage.conf(5).
const PODMAN: Runtime = Runtime {
    programs: &["podman", "buildah", "crio"],
    data: "/var/lib/containers",
    part: "",
    settings: &[("/etc/containers/storage.conf", Key::Toml("storage.graphroot"))],
    services: &[],
    options: &[],
};
/// The other directories of k3s hold what an image may bring, such as manifests and archives of containers.
pub(super) const K3S: Runtime = Runtime {
    programs: &["k3s"],
    data: "/var/lib/rancher/k3s",
    part: "/agent/containerd",
    settings: &[
        ("/etc/rancher/k3s/config.yaml", Key::Yaml("data-dir")),
        ("/etc/rancher/k3s/config.yaml.d/*.yaml", Key::Yaml("data-dir")),
    ],
    services: &["k3s.service", "k3s-agent.service"],
    options: &["--data-dir"],
};
pub(super) const RKE2: Runtime = Runtime {
    programs: &["rke2"],
    data: "/var/lib/rancher/rke2",
    settings: &[
        ("/etc/rancher/rke2/config.yaml", Key::Yaml("data-dir")),
        ("/etc/rancher/rke2/config.yaml.d/*.yaml", Key::Yaml("data-dir")),
    ],
    services: &["rke2-server.service", "rke2-agent.service"],
    ..K3S
};
pub(super) const RUNTIMES: [Runtime; 5] = [PODMAN, CONTAINERD, DOCKER, K3S, RKE2];

impl Key {
    /// Returns its value in the `text` of a file.
    fn value(self, text: &str) -> Option<String> {
        match self {
            Self::Json(key) => {
                let all: serde_json::Value = serde_json::from_str(text).ok()?;
                Some(all.get(key)?.as_str()?.to_owned())
            }
            Self::Toml(key) => {
                let all = toml::Value::Table(text.parse().ok()?);
                let value = key.split('.').try_fold(&all, |table, name| table.get(name))?;
                Some(value.as_str()?.to_owned())
            }
            Self::Yaml(key) => {
                let mut pairs = text.lines().filter_map(|line| line.split_once(':'));
                let value = pairs.find(|(name, _)| name.trim_matches(['"', '\'']) == key);
                // JSON is YAML too, and Rancher writes that.
                Self::Json(key).value(text).or_else(|| shlex::Shlex::new(value?.1).next())
            }
        }
    }
}

/// Returns the last value of one of the `options` in the `text` of a service.
fn option_value(text: &str, options: &[&str]) -> Option<String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
    let words = lines.flat_map(|line| line.split([' ', '\t', '=', '"', '\'', '\\']));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let place = words.iter().rposition(|word| options.contains(word))?;
    words.get(place + 1).map(|value| (*value).to_owned())
}

impl Runtime {
    /// Whether the image or an entry of `files` has one of its programs.
    pub(super) fn is_installed(&self, plan: &Planner<'_>) -> bool {
        self.programs.iter().any(|name| {
            let mut local = LOCAL_PROGRAMS.iter().map(|directory| format!("{directory}/{name}"));
            plan.has_program(name)
                || local.any(|path| plan.exists(&path) || plan.system.files.contains_key(&path))
        })
    }

    /// Returns the directory of its layers without any setting.
    pub(super) fn default_store(&self) -> String {
        format!("{}{}", self.data, self.part)
    }

    /// Returns the directory of its layers.
    pub(super) fn store(&self, plan: &Planner<'_>) -> String {
        let mut values = Vec::new();
        for (pattern, key) in self.settings {
            values.extend(plan.matching(pattern).iter().filter_map(|path| key.value(&plan.content(path)?)));
        }
        for service in self.services {
            values.extend(plan.service_text(service).and_then(|text| option_value(&text, self.options)));
        }
        let moved =
            values.iter().map(|value| value.trim_end_matches('/')).rfind(|value| value.starts_with('/'));
        format!("{}{}", moved.unwrap_or(self.data), self.part)
    }
}
