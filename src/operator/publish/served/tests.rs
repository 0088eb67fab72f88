use config::configuration::one_text;
use fabric::store::{Store, StoreOptions};
use fabric::trust::{
    Arch, Head, KeyDir, Operator, RootFormat, RootMode, Settings, SignedRelease, encode_configuration,
};
use rollout::{ALL, Action, Rollout};
use tempfile::TempDir;

use super::*;
use crate::publish::{Signer, protected_releases, publish};

const MACHINE: &str = "group.gpu = {}\nnode.m1 = {mac = '02:00:00:00:00:01', group = 'gpu'}\n";

/// An operator's store with os@1 to os@3, of which the first is released.
struct Home {
    store: Store,
    operator: Operator,
    _directory: TempDir,
}

impl Home {
    fn new(configuration: &str) -> Self {
        let directory = TempDir::new().unwrap();
        let operator = KeyDir::new(directory.path().join("keys")).init("test").unwrap();
        let options = StoreOptions { durable: false, ..StoreOptions::default() };
        let store = Store::open(&directory.path().join("store"), options).unwrap();
        let home = Self { store, operator, _directory: directory };
        home.sign(|signer| {
            let text = signer.object(&encode_configuration(&one_text(configuration))?);
            let bare = Settings::default_for_bare_switch("test");
            signer.settings(&Settings { image: Some("os".into()), configuration: Some(text), ..bare })
        });
        for number in 1..=3 {
            home.build(number);
        }
        home
    }

    fn fabric(&self) -> Fabric {
        Fabric::of(self.store.clone(), self.operator.trust_root()).unwrap()
    }

    fn sign<T>(&self, sign: impl FnOnce(&mut Signer<'_>) -> anyhow::Result<T>) {
        let fabric = self.fabric();
        let mut signer = Signer::new(&fabric, &self.operator);
        sign(&mut signer).unwrap();
        publish(&self.store, fabric.trust_root, &signer.publication).unwrap();
    }

    fn build(&self, number: u64) {
        let blob = |role: &str| self.store.add_bytes(format!("{role} {number}").as_bytes()).unwrap();
        let release = Release {
            name: "os".into(),
            version: number.to_string(),
            generation: number,
            arch: Arch::X86_64,
            kernel: blob("kernel"),
            kernel_version: "6.1".into(),
            first_stage: blob("first stage"),
            root: blob("root"),
            root_format: RootFormat::Squashfs,
            loaders: Vec::new(),
            cmdline: String::new(),
            root_mode: RootMode::Overlay,
            memory_needed_mib: 1,
        };
        self.sign(|signer| {
            let id = signer.object(SignedRelease::sign(&self.operator, &release)?.bytes());
            if number == 1 {
                signer.head("image/os/x86_64".to_owned(), Some(id.0))?;
            }
            signer.head(Head::version("os", &release.version, Arch::X86_64), Some(id.0))
        });
    }

    fn id(&self, version: &str) -> ObjectId {
        self.fabric().heads.object(&Head::version("os", version, Arch::X86_64)).unwrap()
    }

    /// Signs a finished rollout of os@3.
    fn roll_out(&self, group: &str) {
        let rollout = Rollout {
            action: Action::Finished,
            image: "os".into(),
            from: "1".into(),
            to: "3".into(),
            machines: vec![[2, 0, 0, 0, 0, 1]],
            canary: 1,
            max_down: 1,
            ..Rollout::default()
        };
        self.sign(|signer| crate::rollouts::start(signer, &group.into(), &rollout, None));
    }

    fn remove(&self, version: &str) {
        self.sign(|signer| {
            if version == "1" {
                signer.head("image/os/x86_64".to_owned(), None)?;
            }
            signer.head(Head::version("os", version, Arch::X86_64), None)
        });
    }

    /// Returns the version that the store names for the next start.
    fn starts_with(&self) -> Option<String> {
        let id = self.store.head(RELEASE_HEAD).unwrap()?;
        Some(self.fabric().release(id).unwrap().unwrap().version)
    }
}

#[test]
fn a_finished_rollout_replaces_the_released_version() {
    let home = Home::new(MACHINE);
    assert_eq!(home.starts_with().unwrap(), "1");
    home.roll_out(ALL);
    assert_eq!(home.starts_with().unwrap(), "3");
    home.remove("1");
    assert_eq!(home.starts_with().unwrap(), "3");
}

#[test]
fn the_rollout_of_one_group_suffices() {
    let home = Home::new(MACHINE);
    home.roll_out("gpu");
    assert_eq!(home.starts_with().unwrap(), "1", "unlisted machines boot it");
    home.remove("1");
    assert_eq!(home.starts_with().unwrap(), "3");
}

#[test]
fn unlisted_machines_count_only_if_they_may_boot() {
    let home = Home::new(&format!("strangers = 'no'\n{MACHINE}"));
    home.roll_out("gpu");
    assert_eq!(home.starts_with().unwrap(), "3");
}

#[test]
fn a_pin_suffices() {
    let home = Home::new("node.m1 = {mac = '02:00:00:00:00:01', image = 'os@3'}");
    home.remove("1");
    assert_eq!(home.starts_with().unwrap(), "3");
}

#[test]
fn any_version_will_do_until_the_last_is_removed() {
    let home = Home::new(MACHINE);
    home.remove("1");
    home.remove("3");
    assert_eq!(home.starts_with().unwrap(), "2");
    home.remove("2");
    assert_eq!(home.starts_with(), None);
    assert_eq!(home.store.blobs().len(), 0);
}

#[test]
fn a_start_repairs_a_missing_head() {
    let home = Home::new(MACHINE);
    home.roll_out(ALL);
    home.remove("1");
    home.store.remove_head(RELEASE_HEAD).unwrap();
    update_first_release(&home.fabric()).unwrap();
    assert_eq!(home.starts_with().unwrap(), "3");
}

#[test]
fn a_start_replaces_an_outdated_head_and_keeps_its_release() {
    let home = Home::new(MACHINE);
    home.roll_out(ALL);
    home.store.set_head(RELEASE_HEAD, &home.id("1")).unwrap();
    crate::publish::drop_release(&home.store, home.id("1")).unwrap();
    update_first_release(&home.fabric()).unwrap();
    assert_eq!(home.starts_with().unwrap(), "3");
    assert!(protected_releases(&home.store).unwrap().contains(&home.id("1")));
}

#[test]
fn a_release_without_its_boot_blobs_comes_last() {
    let home = Home::new("node.m1 = {mac = '02:00:00:00:00:01', image = 'os@3'}");
    let fabric = home.fabric();
    let lose_kernel = |version| {
        let release = fabric.release(home.id(version)).unwrap().unwrap();
        home.store.forget(&release.kernel.blob).unwrap();
    };
    for (lost, first) in [("1", "3"), ("3", "2"), ("2", "1")] {
        lose_kernel(lost);
        assert_eq!(first_release(&fabric), Some(home.id(first)), "without the kernel of {lost}");
    }
}
