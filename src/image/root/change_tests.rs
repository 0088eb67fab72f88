//! Changes, cuts and replaces a source at any moment of its packing. The result is one state of the source, or an error.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use linux::squashfs::excerpt::Excerpt;
use proptest::prelude::*;

use super::{Root, RootSource};
use crate::Effort;
use crate::progress::{Progress, Step};
use crate::tar::{END, Kind, Member, padding};

/// The files in /data: their names, and the byte and the length of their content.
type State = BTreeMap<String, (u8, usize)>;

#[derive(Debug, Clone, Copy)]
enum Form {
    Directory,
    Tar,
    Zstd,
    Layer,
}

#[derive(Debug, Clone, Copy)]
enum RootEdit {
    /// Another source gets the name.
    Rename,
    /// The source is written again.
    Overwrite,
    /// The source is written again, and the files keep their times.
    KeepTimes,
    /// An archive keeps so many 16ths of its bytes, and a directory of its files.
    Cut(usize),
}

fn state() -> impl Strategy<Value = State> {
    // The large ones exceed the buffers of the readers.
    prop::collection::btree_map("[a-e]", (1..4_u8, prop::sample::select(vec![1, 512, 300_000])), 1..5)
}

fn archive(state: &State, form: Form) -> Vec<u8> {
    let mut tar = Member::new(b"init", Kind::File, 0o755).header();
    for (name, (byte, length)) in state {
        let size = *length as u64;
        tar.extend(
            Member { size, ..Member::new(format!("data/{name}").as_bytes(), Kind::File, 0o644) }.header(),
        );
        tar.extend(vec![*byte; *length]);
        tar.extend(padding(size));
    }
    tar.extend(END);
    if matches!(form, Form::Zstd) { zstd::encode_all(tar.as_slice(), 1).unwrap() } else { tar }
}

/// Replaces the content of a file in place.
fn overwrite(path: &Path, bytes: &[u8], keeps_time: bool) {
    let file = File::options().write(true).create(true).truncate(false).open(path).unwrap();
    let time = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(bytes, 0).unwrap();
    file.set_len(bytes.len() as u64).unwrap();
    if keeps_time {
        file.set_modified(time).unwrap();
    }
}

fn write(path: &Path, form: Form, state: &State, keeps_times: bool) {
    if !matches!(form, Form::Directory) {
        return overwrite(path, &archive(state, form), keeps_times);
    }
    fs::create_dir_all(path.join("data")).unwrap();
    File::options().append(true).create(true).open(path.join("init")).unwrap();
    for name in ["a", "b", "c", "d", "e"] {
        let file = path.join("data").join(name);
        match state.get(name) {
            Some((byte, length)) => overwrite(&file, &vec![*byte; *length], keeps_times),
            None => drop(fs::remove_file(file)),
        }
    }
}

/// Calls a function at one of the reports of progress.
struct Disturbance<F> {
    reports_before: Cell<i32>,
    disturb: F,
}

impl<F: Fn()> Progress for Disturbance<F> {
    fn begin(&self, _: Step, _: Option<u64>) {
        self.end();
    }

    fn advance(&self, _: u64) {
        self.end();
    }

    fn end(&self) {
        if self.reports_before.replace(self.reports_before.get() - 1) == 0 {
            (self.disturb)();
        }
    }
}

fn content(state: &State) -> BTreeMap<String, blake3::Hash> {
    state.iter().map(|(name, (byte, length))| (name.clone(), blake3::hash(&vec![*byte; *length]))).collect()
}

fn packed_content(squashfs: &Path) -> BTreeMap<String, blake3::Hash> {
    let copies = tempfile::tempdir().unwrap();
    let mut excerpt = Excerpt::open(squashfs, copies.path()).unwrap();
    assert!(excerpt.has("init"));
    excerpt.add_up_to("data", Some(u64::MAX)).unwrap();
    let files = fs::read_dir(copies.path().join("data")).into_iter().flatten().map(Result::unwrap);
    files
        .map(|file| (file.file_name().into_string().unwrap(), blake3::hash(&fs::read(file.path()).unwrap())))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_source_that_changes_gives_one_of_its_states_or_an_error(
        old in state(),
        mut new in state(),
        has_same_lengths in any::<bool>(),
        form in prop::sample::select(vec![Form::Directory, Form::Tar, Form::Zstd, Form::Layer]),
        change in prop_oneof![
            Just(RootEdit::Rename), Just(RootEdit::Overwrite), Just(RootEdit::KeepTimes), (0..16_usize).prop_map(RootEdit::Cut)
        ],
        moment in 0..14,
    ) {
        if has_same_lengths {
            new = old.iter().map(|(name, (byte, length))| (name.clone(), (byte + 1, *length))).collect();
        }
        if let (RootEdit::Cut(part), Form::Directory) = (change, form) {
            new = old.clone().into_iter().take(old.len() * part / 16).collect();
        }
        // The digest of a layer is checked before, so only a later cut is possible.
        let moment = if matches!(form, Form::Layer) { moment + 1 } else { moment };
        let directory = tempfile::tempdir().unwrap();
        let at = |name| directory.path().join(name);
        write(&at("source"), form, &old, false);
        let disturb = || match (change, form) {
            (RootEdit::Rename, _) => {
                write(&at("next"), form, &new, false);
                fs::rename(at("source"), at("former")).unwrap();
                fs::rename(at("next"), at("source")).unwrap();
            }
            (RootEdit::Cut(_), Form::Directory) | (RootEdit::Overwrite, _) => write(&at("source"), form, &new, false),
            (RootEdit::KeepTimes, _) => write(&at("source"), form, &new, true),
            (RootEdit::Cut(part), _) => {
                let whole = archive(&old, form);
                overwrite(&at("source"), &whole[..whole.len() / 8192 * part * 512], false);
            }
        };
        let progress = Disturbance { reports_before: Cell::new(moment), disturb };
        let source = match form {
            Form::Layer => RootSource::Layers { name: "image".into(), layers: vec![at("source")] },
            _ => RootSource::detect(&at("source")).unwrap(),
        };
        let root = Root::survey(&source, false, Path::new("/nowhere"), &progress);
        let packed = root.and_then(|root| root.pack(None, Effort::Fast, |_| None, &at("out"), &progress));
        if packed.is_ok() {
            let found = packed_content(&at("out"));
            prop_assert!(found == content(&old) || found == content(&new), "{found:?}");
        } else {
            prop_assert!(progress.reports_before.get() < 0, "nothing has changed: {packed:?}");
        }
    }
}
