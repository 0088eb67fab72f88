//! Compresses a first stage in segments, so that all processors work in parallel and a later build can reuse each segment.
//!
//! Each segment is a zstd frame with whole entries of one archive. Linux unpacks frame after frame
//! (`unpack_to_rootfs` in init/initramfs.c), and so does every decoder of zstd.

use std::io::{self, Cursor, Write};
use std::num::NonZero;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use anyhow::Context;
use linux::tool::GZIP;
use zstd::zstd_safe::{CParameter, Strategy};

use super::{FIRMWARE, MODULES};
use crate::Effort;
use crate::cpio::Archive;

/// Bytes after which a segment ends. Each new one starts without a history, and so compresses worse for a while.
const SEGMENT: usize = 16 << 20;
/// Bytes of files beyond which the usual settings would miss the size budget of 16 MB.
const LARGE: u64 = 60_000_000;

/// The optimal parser of level 16, with a shallow search in a larger window: 1 % more bytes in 60 % of the time.
const USUAL: [CParameter; 7] = [
    CParameter::Strategy(Strategy::ZSTD_btopt),
    CParameter::WindowLog(23),
    CParameter::ChainLog(18),
    CParameter::HashLog(21),
    CParameter::SearchLog(1),
    CParameter::MinMatch(3),
    CParameter::TargetLength(16),
];

/// Cuts `archive` so that the program, the modules and the firmware share no segment with other files.
pub(super) fn segments(archive: &Archive) -> io::Result<Vec<Vec<u8>>> {
    archive.segments(|name| [name == "init", name.starts_with(MODULES), name.starts_with(FIRMWARE)], SEGMENT)
}

/// How a first stage is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compressor {
    Fast,
    Usual,
    /// Gives 8 % smaller output, and takes three times as long.
    Best,
    /// For kernels that were built without zstd.
    Gzip,
}

impl Compressor {
    /// Chooses the compressor for a first stage whose files total `bytes`.
    pub(super) fn choose(unpacks_zstd: Option<bool>, bytes: u64, effort: Effort) -> Self {
        match effort {
            _ if unpacks_zstd == Some(false) => Self::Gzip,
            Effort::Fast => Self::Fast,
            Effort::Full if bytes > LARGE => Self::Best,
            Effort::Full => Self::Usual,
        }
    }

    pub(super) fn name(self) -> &'static str {
        if self == Self::Gzip { "gzip" } else { "zstd" }
    }

    /// Returns the level of zstd, and the settings that differ from it.
    fn settings(self) -> Option<(i32, &'static [CParameter])> {
        match self {
            Self::Fast => Some((7, &[])),
            Self::Usual => Some((16, &USUAL)),
            Self::Best => Some((19, &[])),
            Self::Gzip => None,
        }
    }

    /// Returns a label for all that determines the bytes of a frame. Frames are reused only if the labels match.
    /// Change the text whenever [`USUAL`] changes.
    pub(super) fn label(self) -> Option<String> {
        let (level, _) = self.settings()?;
        Some(format!("zstd {}, level {level}, in segments", zstd::zstd_safe::version_string()))
    }

    /// Whether a `label` has the level of this one, with any version of libzstd.
    pub(super) fn has_level_of(self, label: &str) -> bool {
        self.settings().is_some_and(|(level, _)| label.contains(&format!(", level {level},")))
    }

    /// Fills `frames` with the compressed `segments` that the first stage `earlier` has too.
    /// Returns whether the search can stop: every segment has a frame, or this is gzip, which reuses nothing.
    pub(super) fn reuse(self, earlier: &[u8], segments: &[Vec<u8>], frames: &mut [Option<Vec<u8>>]) -> bool {
        let Some(label) = self.label() else { return true };
        let start = machine::microcode::skip(&mut Cursor::new(earlier)).unwrap_or(0);
        let mut is_alike = false;
        for frame in machine::first_stage::frames(earlier.get(start as usize..).unwrap_or_default()) {
            let Ok(plain) = zstd::decode_all(frame) else { break };
            // The first segment has the file with the label.
            is_alike = is_alike
                || memchr::memmem::find(&plain, format!("\"compressor\":\"{label}\"").as_bytes()).is_some();
            if !is_alike {
                break;
            }
            for (_, missing) in segments.iter().zip(&mut *frames).filter(|(segment, _)| **segment == plain) {
                *missing = Some(frame.to_vec());
            }
        }
        frames.iter().all(Option::is_some)
    }

    /// Compresses the `segments` that have no frame yet, and joins all frames.
    pub(super) fn compress(
        self,
        segments: &[Vec<u8>],
        frames: Vec<Option<Vec<u8>>>,
    ) -> anyhow::Result<Vec<u8>> {
        let context = "cannot compress the first stage";
        let Some((level, parameters)) = self.settings() else {
            return gzip(&segments.concat()).context(context);
        };
        let frames: Vec<OnceLock<io::Result<Vec<u8>>>> = frames
            .into_iter()
            .map(|frame| frame.map_or_else(OnceLock::new, |frame| Ok(frame).into()))
            .collect();
        let next = AtomicUsize::new(0);
        let work = || {
            while let Some((segment, frame)) =
                segments.iter().zip(&frames).nth(next.fetch_add(1, Ordering::Relaxed))
            {
                frame.get_or_init(|| zstd_frame(segment, level, parameters));
            }
        };
        thread::scope(|scope| {
            for _ in 0..thread::available_parallelism().map_or(1, NonZero::get).min(segments.len()) {
                scope.spawn(work);
            }
        });
        let frames: io::Result<Vec<_>> = frames.into_iter().filter_map(OnceLock::into_inner).collect();
        Ok(frames.context(context)?.concat())
    }
}

fn zstd_frame(plain: &[u8], level: i32, parameters: &[CParameter]) -> io::Result<Vec<u8>> {
    let mut compressor = zstd::bulk::Compressor::new(level)?;
    for parameter in parameters {
        compressor.set_parameter(*parameter)?;
    }
    compressor.compress(plain)
}

fn gzip(plain: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(plain)?;
    Ok(GZIP.filter(&["-9nc"], file.path())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_stage(compressor: Compressor, module: &str) -> Vec<Vec<u8>> {
        let mut archive = Archive::default();
        let facts = serde_json::json!({"compressor": compressor.label()}).to_string();
        archive.file(crate::first_stage::FACTS, 0o644, facts.into_bytes()).unwrap();
        archive.file("init", 0o755, b"a program".to_vec()).unwrap();
        archive.file(&format!("{MODULES}{module}"), 0o644, Vec::new()).unwrap();
        archive.directory("proc").unwrap();
        segments(&archive).unwrap()
    }

    #[test]
    fn only_unchanged_segments_of_the_same_compressor_are_reused() {
        let old = first_stage(Compressor::Fast, "a.ko");
        let earlier = Compressor::Fast.compress(&old, vec![None; old.len()]).unwrap();
        assert_eq!(zstd::decode_all(earlier.as_slice()).unwrap(), old.concat());
        for (compressor, missing) in [(Compressor::Fast, 1), (Compressor::Usual, old.len())] {
            let new = first_stage(compressor, "extra/b.ko");
            let mut frames = vec![None; new.len()];
            assert!(!compressor.reuse(&earlier, &new, &mut frames));
            assert_eq!(frames.iter().filter(|frame| frame.is_none()).count(), missing);
            let from_nothing = compressor.compress(&new, vec![None; new.len()]).unwrap();
            assert_eq!(compressor.compress(&new, frames).unwrap(), from_nothing);
        }
    }
}
