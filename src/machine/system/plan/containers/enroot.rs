//! Gives enroot a directory for temporary files in which it can make the whiteouts of a container's layers.

use crate::system::plan::Planner;

/// Where enroot's settings are after an installation from a package, or from source.
const SETTINGS: [&str; 2] = ["/etc/enroot/enroot.conf", "/usr/local/etc/enroot/enroot.conf"];
const KEY: &str = "ENROOT_TEMP_PATH";
/// enroot's default, unless that is on an overlay, which refuses whiteouts. enroot lets the shell expand the value at each run.
const VALUE: &str =
    r#"$(test "$(stat -f -c %T "${TMPDIR:-/tmp}")" = overlayfs && echo /dev/shm || echo "${TMPDIR:-/tmp}")"#;

impl Planner<'_> {
    /// Adds `ENROOT_TEMP_PATH` to enroot's settings, unless the image or the configuration already sets it.
    pub(super) fn enroot(&mut self) {
        for path in SETTINGS {
            let Some(text) = self.content(path) else { continue };
            let further = self.matching(&format!("{path}.d/*.conf"));
            let mut texts = further.iter().filter_map(|path| self.content(path)).chain([text.clone()]);
            if !texts.any(|text| text.lines().any(|line| line.trim_start().starts_with(KEY))) {
                self.replace_text(path, format!("{}\n# bootfabric\n{KEY} {VALUE}\n", text.trim_end()));
            }
        }
    }
}
