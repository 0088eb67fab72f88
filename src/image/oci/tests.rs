use std::fs;
use std::path::Path;

use tempfile::TempDir;

use super::*;
use crate::progress::Silent;
use crate::tar::{END, Kind, Member, padding};

fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(ring::digest::digest(&ring::digest::SHA256, bytes)))
}

fn layer(path: &str, content: &[u8]) -> Vec<u8> {
    let member = Member { size: content.len() as u64, ..Member::new(path.as_bytes(), Kind::File, 0o755) };
    [&member.header(), content, padding(member.size), &END].concat()
}

/// Puts `bytes` into the layout and describes them, with more fields as in `more`.
fn blob(layout: &Path, bytes: &[u8], more: &str) -> String {
    let digest = sha256(bytes);
    let path = layout.join("blobs").join(digest.replace(':', "/"));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
    format!(r#"{{ "digest": "{digest}", "size": {}{more} }}"#, bytes.len())
}

/// An image for `platform` with one layer; describes its manifest.
fn image(layout: &Path, platform: &str, more: &str) -> String {
    let layer = blob(layout, &layer("sbin/init", b"#!"), "");
    let config = blob(layout, format!(r#"{{ "os": "linux", "architecture": "{platform}" }}"#).as_bytes(), "");
    let manifest = format!(r#"{{ "schemaVersion": 2, "config": {config}, "layers": [{layer}] }}"#);
    blob(
        layout,
        manifest.as_bytes(),
        &format!(r#", "platform": {{ "os": "linux", "architecture": "{platform}" }}{more}"#),
    )
}

fn index(manifests: &[String]) -> String {
    format!(r#"{{ "schemaVersion": 2, "manifests": [{}] }}"#, manifests.join(","))
}

fn opened(source: &str, scratch: &Path) -> Result<usize, String> {
    let source: ImageSource = source.parse().unwrap();
    match open(&source, scratch, false, &Silent) {
        Ok(RootSource::Layers { layers, .. }) => Ok(layers.len()),
        Ok(other) => panic!("{other:?}"),
        Err(error) => Err(error.to_string()),
    }
}

#[test]
fn the_variant_for_64_bit_x86_is_found_through_indexes() {
    let dir = TempDir::new().unwrap();
    let variants = index(&[image(dir.path(), "arm64", ""), image(dir.path(), "amd64", "")]);
    let name = |tag: &str| format!(r#", "annotations": {{ "org.opencontainers.image.ref.name": "{tag}" }}"#);
    let both = blob(dir.path(), variants.as_bytes(), &name("both"));
    let arm = image(dir.path(), "arm64", &name("example.org/x:arm"));
    fs::write(dir.path().join("index.json"), index(&[both, arm])).unwrap();
    let layout = format!("oci:{}", dir.path().display());
    assert_eq!(opened(&format!("{layout}:both"), dir.path()), Ok(1));
    let arm = opened(&format!("{layout}:arm"), dir.path()).unwrap_err();
    assert!(arm.contains("no variant for linux/amd64") && arm.contains("linux/arm64"), "{arm}");
    for unclear in [layout.clone(), format!("{layout}:lost")] {
        let error = opened(&unclear, dir.path()).unwrap_err();
        assert!(error.contains("both, example.org/x:arm") && error.contains(":TAG"), "{error}");
    }
}

#[test]
fn content_with_a_wrong_digest_is_refused() {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join("index.json"), index(&[image(dir.path(), "amd64", "")])).unwrap();
    let layout = format!("oci:{}", dir.path().display());
    assert_eq!(opened(&layout, dir.path()), Ok(1));
    let blobs: Vec<_> =
        fs::read_dir(dir.path().join("blobs/sha256")).unwrap().map(|at| at.unwrap().path()).collect();
    assert_eq!(blobs.len(), 3);
    for path in blobs {
        let whole = fs::read(&path).unwrap();
        let mut changed = whole.clone();
        *changed.last_mut().unwrap() ^= 1;
        fs::write(&path, changed).unwrap();
        let error = opened(&layout, dir.path()).unwrap_err();
        assert!(error.contains("should be sha256:") && error.contains("refused"), "{error}");
        fs::write(&path, whole).unwrap();
    }
}

#[test]
fn false_sizes_of_layers_do_not_overflow() {
    let dir = TempDir::new().unwrap();
    let content = layer("sbin/init", b"#!");
    let layer =
        blob(dir.path(), &content, "").replace(&format!(" {} ", content.len()), &format!(" {} ", u64::MAX));
    let config = blob(dir.path(), br#"{ "os": "linux", "architecture": "amd64" }"#, "");
    let manifest = format!(r#"{{ "schemaVersion": 2, "config": {config}, "layers": [{layer}, {layer}] }}"#);
    fs::write(dir.path().join("index.json"), index(&[blob(dir.path(), manifest.as_bytes(), "")])).unwrap();
    assert_eq!(opened(&format!("oci:{}", dir.path().display()), dir.path()), Ok(2));
}

#[test]
fn archives_of_both_kinds_are_read_safely() {
    let dir = TempDir::new().unwrap();
    let content = layer("sbin/init", b"#!");
    let config = format!(
        r#"{{ "os": "linux", "architecture": "amd64", "rootfs": {{ "diff_ids": ["{}"] }} }}"#,
        sha256(&content)
    );
    let archive = |layers: &str, content: &[u8]| {
        let manifest = format!(r#"[{{ "Config": "c.json", "RepoTags": ["a:b"], "Layers": ["{layers}"] }}]"#);
        let files =
            [("c.json", config.as_bytes()), ("manifest.json", manifest.as_bytes()), ("x/layer.tar", content)];
        let member = |(path, content): (&str, &[u8])| {
            let whole = layer(path, content);
            whole[..whole.len() - END.len()].to_vec()
        };
        let all: Vec<u8> = files.into_iter().flat_map(member).chain(END).collect();
        fs::write(dir.path().join("saved.tar"), all).unwrap();
        let scratch = TempDir::new().unwrap();
        opened(&format!("docker-archive:{}", dir.path().join("saved.tar").display()), scratch.path())
    };
    assert_eq!(archive("x/layer.tar", &content), Ok(1));
    assert!(archive("x/layer.tar", b"other").unwrap_err().contains("should be sha256:"));
    assert!(archive("../../etc/passwd", &content).unwrap_err().contains("not a container image"));
    // Older versions store equal layers as links.
    let member = |path: &str, content: &[u8]| layer(path, content)[..].strip_suffix(&END).unwrap().to_vec();
    let link =
        Member { link: b"../x/layer.tar".to_vec(), ..Member::new(b"y/layer.tar", Kind::Symlink, 0o777) };
    let list = br#"[{ "Config": "c.json", "RepoTags": ["a:b"], "Layers": ["y/layer.tar"] }]"#;
    let parts = [
        member("x/layer.tar", &content),
        link.header(),
        member("c.json", config.as_bytes()),
        member("manifest.json", list),
        END.to_vec(),
    ];
    fs::write(dir.path().join("linked.tar"), parts.concat()).unwrap();
    let source = format!("docker-archive:{}", dir.path().join("linked.tar").display());
    assert_eq!(opened(&source, TempDir::new().unwrap().path()), Ok(1));

    fs::write(dir.path().join("saved.tar"), layer("../etc/evil", b"x")).unwrap();
    let error =
        opened(&format!("oci-archive:{}", dir.path().join("saved.tar").display()), dir.path()).unwrap_err();
    assert!(error.contains("saved.tar"), "{error}");
}

#[test]
fn sources_are_distinguished() {
    let parse = |source: &str| source.parse::<ImageSource>();
    assert_eq!(parse("docker://debian").unwrap(), ImageSource::Registry("debian".into()));
    let layout = ImageSource::Layout { directory: "some/dir".into(), tag: Some("tag".into()) };
    assert_eq!(parse("oci:some/dir:tag").unwrap(), layout);
    assert_eq!(parse("root.tar").unwrap(), ImageSource::Root("root.tar".into()));
    for bad in ["docker://", "http://x"] {
        assert!(parse(bad).unwrap_err().to_string().contains("docker://[HOST/]NAME"), "{bad}");
    }
}

#[test]
fn the_order_of_variants_does_not_decide() {
    let dir = TempDir::new().unwrap();
    let variant = |name: &str| image(dir.path(), &format!(r#"amd64", "variant": "{name}"#), "");
    let source = ImageSource::Layout { directory: dir.path().to_owned(), tag: None };
    let note = |wanted: &str| {
        let opened = open_for(&wanted.parse().unwrap(), &source, dir.path(), false, &Silent);
        opened.map_or_else(|error| error.to_string(), |opened| opened.note.unwrap_or_default())
    };
    for order in [["v3", "v2", ""], ["", "v2", "v3"]] {
        fs::write(dir.path().join("index.json"), index(&order.map(variant))).unwrap();
        assert!(note("amd64").starts_with("The root is the variant amd64, and not"), "{}", note("amd64"));
        assert!(note("amd64/v2").starts_with("The root is the variant amd64/v2,"));
        assert!(note("amd64/v4").contains("no variant for linux/amd64/v4"));
    }
    fs::write(dir.path().join("index.json"), index(&[variant("v3")])).unwrap();
    assert!(note("amd64").contains("older processors cannot run it"));
}
