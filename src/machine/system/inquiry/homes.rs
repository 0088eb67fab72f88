//! Makes the home directory of a new user on a mounted filesystem. A child process does this, because the file server may hang.

use config::configuration::file::field;
use linux::command::execute;

use super::{Answer, TIMEOUT};
use crate::system::plan::is_below;
use crate::system::{mounted, plan};

/// Makes the directory `$1` for the owner `$2`. Of several machines only one succeeds with `mkdir`. The first `chown`
/// shows whether the server allows that, while the directory can still be removed. Until the last one, the user must not
/// be able to put links there. So a private directory of root is one that a machine has left unfinished.
const SCRIPT: &str = r#"
if ! test -e "$1"; then
    mkdir -p "${1%/*}" && mkdir -m 700 "$1" || exit
    chown -h "$2" "$1" && chown -h 0:0 "$1" || { rmdir "$1"; exit 1; }
    test ! -d /etc/skel || cp -RP /etc/skel/. "$1"
    chown -hR "$2" "$1" || exit
fi
test "$(stat -L -c %u:%a "$1")" != 0:700 || { echo "it belongs to root" >&2; exit 1; }
"#;

/// A home directory below a mount point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::system) struct Home {
    pub(in crate::system) user: String,
    pub(in crate::system) path: String,
    pub(in crate::system) uid: u32,
    pub(in crate::system) gid: u32,
}

impl Home {
    /// Creates the home directory, unless it exists.
    pub(super) async fn make(&self) -> Answer {
        let table = std::fs::read_to_string(plan::FSTAB).unwrap_or_default();
        let points = table.lines().filter_map(plan::mount_point).filter(|point| is_below(&self.path, point));
        let mounted = mounted().unwrap_or_default();
        // The mount reports its own failure.
        if points.max_by_key(|point| point.len()).is_none_or(|point| !mounted.contains(point)) {
            return Answer { is_open: true, ..Answer::default() };
        }
        Answer::of(&field("users", &self.user), self.make_directory().await)
    }

    async fn make_directory(&self) -> Result<(), String> {
        let Self { path, uid, gid, .. } = self;
        let owner = format!("{uid}:{gid}");
        let made = execute(&["sh", "-c", SCRIPT, "sh", path, &owner], TIMEOUT).await;
        made.map_err(|failed| {
            format!("make {path} for {owner} on its server, because this machine cannot: {failed}")
        })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[tokio::test]
    async fn a_missing_home_is_made_once_or_the_reason_is_given() {
        if !nix::unistd::geteuid().is_root() {
            return eprintln!("skipped: only root can give a directory to a user");
        }
        let share = tempfile::tempdir().unwrap();
        let home = |path: &str, uid| Home {
            user: "ann".into(),
            path: format!("{}/{path}", share.path().display()),
            uid,
            gid: 7,
        };
        assert_eq!(home("lab/ann", 1001).make_directory().await, Ok(()));
        assert_eq!(home("lab/ann", 1002).make_directory().await, Ok(()));
        let made = std::fs::metadata(share.path().join("lab/ann")).unwrap();
        assert_eq!((made.uid(), made.gid(), made.mode() & 0o777), (1001, 7, 0o700));
        std::os::unix::fs::chown(share.path().join("lab/ann"), Some(0), None).unwrap();
        assert!(home("lab/ann", 1001).make_directory().await.unwrap_err().contains("belongs to root"));
        std::fs::write(share.path().join("file"), "").unwrap();
        assert!(home("file/ann", 1001).make_directory().await.unwrap_err().contains("on its server"));
    }
}
