use super::*;

/// A cache of 100 bytes.
struct Bench {
    directory: tempfile::TempDir,
    cache: Cache,
}

fn label(name: &str) -> Label {
    let key = blake3::hash(name.as_bytes()).to_string();
    Label { key, request: name.to_owned(), suite: name.to_owned(), arch: "amd64".to_owned() }
}

impl Bench {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cache = Cache { path: directory.path().join("cache"), max_bytes: 100 };
        Self { directory, cache }
    }

    /// Adds an entry of `bytes`, whose system repeats the suite.
    fn put(&self, label: &Label, bytes: usize) -> anyhow::Result<()> {
        let scratch = tempfile::tempdir_in(&self.directory).unwrap();
        let system = scratch.path().join("system");
        let downloads = scratch.path().join("downloads");
        fs::write(&system, label.suite.repeat(bytes - 1)).unwrap();
        fs::write(&downloads, "k").unwrap();
        self.cache.put(label, &system, &downloads)
    }

    fn system(&self, name: &str) -> Option<String> {
        self.cache.get(&label(name)).unwrap().map(|installed| io::read_to_string(installed.system).unwrap())
    }

    fn suites(&self) -> Vec<String> {
        self.cache.list().unwrap().into_iter().map(|entry| entry.suite).collect()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cache.path.join(label(name).key)
    }
}

#[test]
fn the_cache_stays_within_its_bound_and_drops_the_least_recently_used_system() {
    let bench = Bench::new();
    bench.put(&label("a"), 40).unwrap();
    bench.put(&label("b"), 40).unwrap();
    assert_eq!(bench.system("a"), Some("a".repeat(39)));
    bench.put(&label("c"), 60).unwrap();
    assert_eq!(bench.suites(), ["c", "a"]);
    let error = bench.put(&label("d"), 101).unwrap_err();
    assert!(format!("{error:#}").contains("at most 100"), "{error:#}");
    assert_eq!(bench.suites(), ["c", "a"]);
}

#[test]
fn a_newer_system_of_the_same_recipe_replaces_the_older() {
    let bench = Bench::new();
    bench.put(&label("a"), 10).unwrap();
    bench.put(&label("b"), 10).unwrap();
    bench.put(&Label { request: "a".to_owned(), ..label("c") }, 10).unwrap();
    assert_eq!(bench.suites(), ["c", "b"]);
}

#[test]
fn any_damage_to_a_cached_system_is_reported_and_removed() {
    let damages: [fn(&Path, &Path); 4] = [
        |file, _| fs::remove_file(file).unwrap(),
        |file, _| fs::write(file, "").unwrap(),
        |file, _| fs::write(file, "x".repeat(fs::read(file).unwrap().len())).unwrap(),
        |file, other| fs::write(file, [fs::read(other).unwrap(), b" ".to_vec()].concat()).unwrap(),
    ];
    for name in [SYSTEM, DOWNLOADS, MANIFEST] {
        for damage in damages {
            let bench = Bench::new();
            bench.put(&label("a"), 10).unwrap();
            bench.put(&label("b"), 10).unwrap();
            damage(&bench.path("a").join(name), &bench.path("b").join(name));
            assert_eq!(bench.suites().len(), 2);
            let error = bench.cache.get(&label("a")).unwrap_err();
            assert!(error.to_string().contains("is damaged"), "{error:#}");
            assert_eq!(bench.suites(), ["b"]);
        }
    }
}

#[test]
fn a_system_under_the_key_of_another_is_not_used() {
    let bench = Bench::new();
    bench.put(&label("a"), 10).unwrap();
    fs::rename(bench.path("a"), bench.path("b")).unwrap();
    assert!(bench.cache.get(&label("b")).is_err());
}

#[test]
fn the_next_build_removes_what_a_killed_one_has_left() {
    let bench = Bench::new();
    bench.put(&label("a"), 10).unwrap();
    fs::rename(bench.path("a"), bench.cache.path.join(INCOMPLETE)).unwrap();
    assert_eq!(bench.system("a"), None);
    bench.put(&label("b"), 10).unwrap();
    assert_eq!(bench.suites(), ["b"]);
}

#[test]
fn clearing_spares_other_files_and_builds_that_run() {
    let bench = Bench::new();
    assert_eq!(bench.cache.clear().unwrap(), []);
    bench.put(&label("a"), 10).unwrap();
    fs::create_dir(bench.cache.path.join("lost+found")).unwrap();
    let installed = bench.cache.get(&label("a")).unwrap().unwrap();
    assert_eq!(bench.cache.clear().unwrap()[0].bytes, 10);
    assert_eq!(bench.system("a"), None);
    assert_eq!(io::read_to_string(installed.system).unwrap(), "a".repeat(9));
    assert!(bench.cache.path.join("lost+found").exists());
}

#[test]
fn builds_at_once_get_their_own_system_or_none() {
    let bench = Bench::new();
    std::thread::scope(|scope| {
        for name in ["a", "a", "b", "c"] {
            let bench = &bench;
            scope.spawn(move || {
                for _ in 0..20 {
                    bench.put(&label(name), 40).unwrap();
                    assert!(bench.system(name).is_none_or(|system| system == name.repeat(39)));
                }
            });
        }
    });
    assert_eq!(bench.suites().len(), 2);
}

#[test]
fn only_the_owner_can_read_the_cache() {
    let bench = Bench::new();
    fs::create_dir(&bench.cache.path).unwrap();
    bench.put(&label("a"), 10).unwrap();
    for path in [bench.cache.path.clone(), bench.path("a"), bench.path("a").join(SYSTEM)] {
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o077, 0, "{}", path.display());
    }
}
