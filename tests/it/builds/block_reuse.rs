//! Builds that take the compressed blocks of an earlier version, through the commands of the guide.

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use serde_json::Value;
use testkit::operator::Operator;
use testkit::parts::has;
use testkit::small_disk::small_disk;

use super::with_parts;

const OPTIONS: &str = "--kernel kernel --modules virtio --no-shell --fast --program /bin/busybox";
/// Bytes of the file that never changes.
const LARGE: u64 = 1 << 20;

/// Returns an operator whose root has a large file, and one line to change.
fn with_large_root() -> Operator {
    let operator = with_parts();
    let mut noise = vec![0; LARGE as usize / 2];
    blake3::Hasher::new().finalize_xof().fill(&mut noise);
    operator.write("root/opt/large", hex::encode(noise));
    operator.write("root/etc/motd", "the first line\n");
    operator
}

/// Builds the next version of `name`, and returns the command's JSON.
fn build(operator: &Operator, name: &str, source: &str) -> Value {
    operator.done_json(&format!("image build {source} --name {name} {OPTIONS}")).unwrap()
}

fn blobs(built: &Value) -> [&Value; 2] {
    [&built["release"]["root"], &built["release"]["first_stage"]]
}

/// Returns the file of a blob of `built` in the store.
fn stored(operator: &Operator, built: &Value, part: &str) -> PathBuf {
    let blob = built["release"][part]["blob"].as_str().unwrap();
    operator.path(operator.shell(&format!("find home -path '*/blobs/{blob}'")).trim())
}

fn damage(path: &Path) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"damage", 20_000).unwrap();
}

/// Packs the root into `root.tar`, and that into the container image `layout`.
fn pack_sources(operator: &Operator) {
    let script = "tar -C root -cf root.tar . && rm -rf layout && umoci init --layout layout && \
                  umoci new --image layout:t && umoci raw add-layer --image layout:t root.tar";
    operator.shell(script);
}

#[test]
fn each_source_compresses_only_the_change_and_gives_the_bytes_of_a_build_from_nothing() {
    let operator = with_large_root();
    assert_eq!(build(&operator, "t", "root")["reused"], Value::Null);
    for (number, source) in ["root", "root.tar", "oci:layout:t"].into_iter().enumerate() {
        let line = format!("a line for {source}\n");
        operator.write("root/etc/motd", &line);
        pack_sources(&operator);
        let quick = build(&operator, "t", source);
        assert_eq!(quick["reused"]["from"], format!("t@{}", 2 * number + 1), "{quick}");
        assert_eq!(quick["reused"]["new_bytes"], line.len(), "{quick}");
        assert!(quick["reused"]["bytes"].as_u64().unwrap() > LARGE, "{quick}");
        let root = stored(&operator, &quick, "root");
        assert_eq!(operator.shell(&format!("unsquashfs -cat {} etc/motd", root.display())), line);

        let slow = build(&operator, "t", &format!("{source} --no-cache"));
        assert_eq!(slow["reused"], Value::Null);
        assert_eq!(blobs(&quick), blobs(&slow));
    }
    // A new image starts from another one, and the report says so.
    let report = operator.printed(&format!("image build root --name other {OPTIONS}")).unwrap();
    has(&report, &["compressed 0 B of files, and reused", "from t@7"]);
}

#[test]
fn a_damaged_version_is_reported_and_changes_no_byte_of_the_next() {
    let operator = with_large_root();
    let first = build(&operator, "t", "root");
    operator.write("root/etc/motd", "the second line\n");
    damage(&stored(&operator, &first, "root"));
    damage(&stored(&operator, &first, "first_stage"));
    has(&operator.refused("image shell t -- true").unwrap(), &["root of t@1 is damaged", "store verify"]);

    let second = build(&operator, "t", "root");
    has(&second["notes"].to_string(), &["root of t@1 is damaged", "first stage of t@1 is damaged"]);
    assert_eq!(second["reused"], Value::Null);
    assert_eq!(blobs(&second), blobs(&build(&operator, "t", "root --no-cache")));
    // The new version has the same first stage, so the build has replaced the damaged file.
    operator.done("image export t@2 --blob first-stage -o first-stage").unwrap();
}

#[test]
fn a_shell_refuses_an_invalid_version_before_its_command_runs() {
    let operator = with_large_root();
    build(&operator, "t", "root");
    let error = operator.refused("image shell t --version 'a b' -- missing").unwrap();
    assert!(error.contains("a b") && !error.contains("missing"), "{error}");
}

#[test]
fn a_build_on_a_full_disk_names_the_place_and_leaves_nothing() {
    if !netlab::ready_or_skip().unwrap() {
        return;
    }
    let operator = with_large_root();
    let first = build(&operator, "t", "root");
    let builds = stored(&operator, &first, "root").with_file_name("../builds");
    fs::remove_dir(&builds).unwrap();
    let _disk = small_disk(&builds, "256k");
    pack_sources(&operator);
    for source in ["root", "root.tar"] {
        let error = operator.refused(&format!("image build {source} --name t {OPTIONS}")).unwrap();
        has(&error, &["cannot write `", "root.squashfs", "are needed there", "No space left on device"]);
        assert_eq!(fs::read_dir(&builds).unwrap().count(), 0);
    }
}
