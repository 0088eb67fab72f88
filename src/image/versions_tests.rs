use config::configuration::one_text;
use fabric::store::{Store, StoreOptions};
use fabric::trust::{KeyDir, Loader, Operator, RootFormat, RootMode, Settings, encode_configuration};
use operator::publish::{Publication, publish};
use rollout::Rollout;
use tempfile::TempDir;

use super::*;
use crate::diff::diff;

/// A store and an operator, for images of a few bytes.
struct Bench {
    store: Store,
    operator: Operator,
    _dir: TempDir,
}

impl Bench {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let operator = KeyDir::new(dir.path().join("keys")).init("test").unwrap();
        let options = StoreOptions { durable: false, ..StoreOptions::default() };
        let store = Store::open(&dir.path().join("store"), options).unwrap();
        let bench = Self { store, operator, _dir: dir };
        bench.sign(|signer| signer.settings(&Settings::default_for_bare_switch("test"))).unwrap();
        bench
    }

    fn fabric(&self) -> Fabric {
        Fabric::of(self.store.clone(), self.operator.trust_root()).unwrap()
    }

    /// Publishes what `sign` signs.
    fn sign<T>(&self, sign: impl FnOnce(&mut Signer<'_>) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let fabric = self.fabric();
        let mut signer = Signer::new(&fabric, &self.operator);
        let done = sign(&mut signer)?;
        publish(&self.store, self.operator.trust_root(), &signer.publication)?;
        Ok(done)
    }

    /// Describes a version with its own root; all share the other blobs.
    fn version(&self, name: &str, version: &str, arch: Arch) -> Release {
        let blob = |content: &str| self.store.add_bytes(content.as_bytes()).unwrap();
        Release {
            name: name.into(),
            version: version.into(),
            generation: 1,
            arch,
            kernel: blob("kernel"),
            kernel_version: "6.1".into(),
            first_stage: blob("first stage"),
            root: blob(&format!("root of {name} {version} {arch}")),
            root_format: RootFormat::Squashfs,
            loaders: vec![Loader { name: "undionly.kpxe".into(), blob: blob("loader") }],
            cmdline: String::new(),
            root_mode: RootMode::Overlay,
            memory_needed_mib: 1,
        }
    }

    fn add(&self, name: &str, version: &str) -> anyhow::Result<Release> {
        self.add_for(Arch::X86_64, name, version)
    }

    fn add_for(&self, arch: Arch, name: &str, version: &str) -> anyhow::Result<Release> {
        let mut release = self.version(name, version, arch);
        self.sign(|signer| add(signer, &mut release))?;
        Ok(release)
    }

    fn release(&self, selector: &str) {
        self.sign(|signer| release(signer, selector)).unwrap();
    }

    fn remove(&self, selector: &str, force: bool) -> anyhow::Result<()> {
        self.sign(|signer| remove(signer, selector, force)).map(drop)
    }

    fn has_root(&self, release: &Release) -> bool {
        self.store.blob(&release.root.blob).is_some()
    }

    /// Lists all versions; `*` marks those that machines boot, `+` other released ones.
    fn list(&self) -> Vec<String> {
        let mark = |version: &Version| match (version.is_booted(), version.released) {
            (true, _) => "*",
            (_, true) => "+",
            _ => "",
        };
        let versions = list(&self.fabric()).unwrap();
        assert!(versions.iter().all(|version| version.complete));
        versions.iter().map(|version| format!("{}{}", version.label(), mark(version))).collect()
    }
}

fn words<T>(result: anyhow::Result<T>) -> String {
    result.map(drop).unwrap_err().to_string()
}

#[test]
fn building_releases_only_the_first_image_and_releasing_can_roll_back() {
    let bench = Bench::new();
    bench.add("debian", "1").unwrap();
    assert_eq!(bench.list(), ["debian@1*"]);
    bench.add("debian", "2").unwrap();
    bench.add("web", "1").unwrap();
    assert_eq!(bench.list(), ["debian@2", "debian@1*", "web@1"]);
    bench.release("debian@2");
    bench.release("web");
    assert_eq!(bench.list(), ["debian@2*", "debian@1", "web@1+"]);
    bench.release("debian@1");
    assert_eq!(bench.list(), ["debian@2", "debian@1*", "web@1+"]);
    assert!(words(bench.add("debian", "1")).contains("has a version 1 already"));
    assert!(words(bench.add("debian", "1/2")).contains('/'));

    bench
        .sign(|signer| {
            let text = "[node.n]\nmac = '02:00:00:00:00:01'\nimage = 'debian@2'\n";
            let files = [("nodes.toml".to_owned(), text.into())].into();
            let configuration = signer.object(&fabric::trust::encode_configuration(&files)?);
            signer.change_settings(|settings| settings.configuration = Some(configuration))
        })
        .unwrap();
    assert_eq!(bench.list(), ["debian@2*", "debian@1*", "web@1+"], "a pinned version is booted, too");
}

#[test]
fn versions_are_selected_by_name_version_and_architecture() {
    let bench = Bench::new();
    let [one, two] = ["1", "9"].map(|version| bench.add("test", version).unwrap());
    let arm = bench.add_for(Arch::Aarch64, "test", "9").unwrap();
    bench.add("test.2", "1").unwrap();
    let fabric = bench.fabric();
    let expected = [("test", &two), ("test@1", &one), ("test@9", &two), ("test@9/aarch64", &arm)];
    for (selector, release) in expected {
        assert_eq!(&find(&fabric, selector).unwrap().1, release, "{selector}");
    }
    for absent in ["test@2", "test@", "tes", "test.2@2", "@1", ""] {
        assert!(words(find(&fabric, absent)).contains("test.2@1, test@1, test@9"), "{absent}");
    }
    for absent in ["test@1/aarch64", "test/"] {
        assert!(words(find(&fabric, absent)).contains("test@9/aarch64"), "{absent}");
    }
    assert_eq!(
        (next_version(&fabric, "test", "8"), next_version(&fabric, "test", "1")),
        ("10".into(), "2".into())
    );
    assert_eq!(default_version(&fabric, "test").unwrap(), "10");
    assert_eq!(default_version(&fabric, "new").unwrap(), "1");
    bench.release("test@9");
    let released = list(&bench.fabric()).unwrap().into_iter().filter(|version| version.released);
    assert_eq!(released.map(|version| version.label()).collect::<Vec<_>>(), ["test@9", "test@9"], "for both");
}

#[test]
fn a_version_is_removed_with_the_blobs_that_only_it_has() {
    let bench = Bench::new();
    let [one, two, three] = ["1", "2", "3"].map(|version| bench.add("test", version).unwrap());
    let other = bench.add("other", "1").unwrap();
    assert!(words(bench.remove("test", false)).contains("machines boot test@1"));
    assert!(words(bench.remove("lost", true)).contains("no image `lost`"));
    bench.remove("test@3", false).unwrap();
    assert_eq!([&one, &two, &three].map(|release| bench.has_root(release)), [true, true, false]);
    assert!(one.boot_blobs().all(|blob| bench.store.blob(&blob.blob).is_some()));
    bench.remove("test", true).unwrap();
    assert_eq!(bench.list(), ["other@1"]);
    assert!(bench.has_root(&other));
    bench.add("other", "2").unwrap();
    assert_eq!(bench.list(), ["other@2*", "other@1"], "it is the first image again");
    bench.remove("other", true).unwrap();
    assert!(bench.store.blobs().is_empty());
}

#[test]
fn no_version_is_removed_while_the_configuration_cannot_be_read() {
    let bench = Bench::new();
    bench.add("test", "1").unwrap();
    let files = encode_configuration(&one_text("field-of-a-later-version = 1")).unwrap();
    let set = |signer: &mut Signer<'_>| {
        let id = signer.object(&files);
        signer.change_settings(|settings| settings.configuration = Some(id))
    };
    bench.sign(set).unwrap();
    assert!(words(bench.remove("test", false)).contains("--force"));
    bench.remove("test", true).unwrap();
}

#[test]
fn machines_of_a_rollout_boot_its_versions_and_not_the_released_one() {
    let bench = Bench::new();
    for version in ["1", "2", "3"] {
        bench.add("test", version).unwrap();
    }
    let roll_out = |action| {
        let rollout = Rollout {
            image: "test".into(),
            from: "2".into(),
            to: "3".into(),
            action,
            canary: 1,
            ..Rollout::default()
        };
        let signed = bench.sign(|signer| {
            let object = signer.object(&rollout.encode()?);
            signer.head(format!("{}{}", rollout::HEAD, rollout::ALL), Some(object.0))
        });
        signed.unwrap();
    };
    assert_eq!(bench.list(), ["test@3", "test@2", "test@1*"]);
    roll_out(rollout::Action::Go);
    assert_eq!(bench.list(), ["test@3*", "test@2*", "test@1+"]);
    roll_out(rollout::Action::Finished);
    assert_eq!(bench.list(), ["test@3*", "test@2", "test@1+"]);
    let refusal = words(bench.remove("test@3", false));
    assert!(refusal.contains("machines boot test@3") && refusal.contains("test@VERSION --all"), "{refusal}");
}

#[test]
fn the_slower_of_two_concurrent_operators_gets_an_error() {
    let bench = Bench::new();
    bench.add("test", "1").unwrap();
    bench.add("test", "2").unwrap();
    let fabric = bench.fabric();
    let mut slow = Signer::new(&fabric, &bench.operator);
    release(&mut slow, "test@2").unwrap();
    bench.add("test", "3").unwrap();
    bench.release("test@3");
    bench.release("test@1");
    let lost = words(publish(&bench.store, fabric.trust_root, &slow.publication));
    assert!(lost.contains("another operator was quicker"), "{lost}");
    assert_eq!(bench.list(), ["test@3", "test@2", "test@1*"]);
}

#[test]
fn an_image_whose_blobs_are_missing_is_not_published() {
    let bench = Bench::new();
    let mut incomplete = bench.version("test", "1", Arch::X86_64);
    bench.store.forget(&incomplete.root.blob).unwrap();
    assert!(words(bench.sign(|signer| add(signer, &mut incomplete))).contains("the root of the new image"));
    assert!(bench.list().is_empty());
    let nowhere = Publication { blobs: Some("/no/such/store".into()), ..Publication::default() };
    assert!(publish(&bench.store, bench.operator.trust_root(), &nowhere).is_err());
}

#[test]
fn the_last_number_of_a_version_is_increased() {
    for (before, next) in [
        ("1", "2"),
        ("9", "10"),
        ("12.9", "12.10"),
        ("rc", "rc.1"),
        ("", ".1"),
        ("v99999999999999999999", "v99999999999999999999.1"),
    ] {
        assert_eq!(after(before), next);
    }
}

#[test]
fn a_diff_shows_the_download_for_each_blob() {
    let bench = Bench::new();
    let [one, two] = ["1", "2"].map(|version| bench.add("test", version).unwrap());
    let moved = diff(&bench.store, &one, &two).unwrap();
    let roles: Vec<_> = moved.blobs.iter().map(|blob| blob.role.as_str()).collect();
    assert_eq!(roles, ["undionly.kpxe", "kernel", "first-stage", "root"]);
    let (root, boot) = moved.blobs.split_last().unwrap();
    assert!(boot.iter().all(|blob| blob.download.moved_bytes == 0 && blob.download.shared_percent > 99.9));
    let index = bench.store.index(&two.root).unwrap().encode().len() as u64;
    assert_eq!(root.download.moved_bytes, two.root.size + index);
    assert_eq!(moved.total.moved_bytes, root.download.moved_bytes);
    assert_eq!(moved.total.difference.bytes, two.blobs().map(|blob| blob.size).sum::<u64>());
    bench.store.forget(&two.root.blob).unwrap();
    let lost = diff(&bench.store, &one, &two).unwrap_err().to_string();
    assert!(lost.contains("(root)"), "{lost}");
}

