//! Asks the mount table whether container runtimes have a filesystem for their layers (proc_pid_mounts(5)).

use crate::system::plan::is_below;

/// Checks that `directory` is not on an overlay.
pub(super) fn check(directory: &str) -> Result<(), String> {
    let table = std::fs::read("/proc/self/mounts").map_err(|error| format!("/proc/self/mounts: {error}"))?;
    match filesystem_of(directory, &String::from_utf8_lossy(&table)) {
        Some("overlay") => Err(format!("{directory} is on an overlay: reboot, or list it in `directories`")),
        _ => Ok(()),
    }
}

/// Returns the type of the filesystem that `path` is on. Of several at one mount point, the last is on top.
fn filesystem_of<'a>(path: &str, table: &'a str) -> Option<&'a str> {
    let mounts = table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((fields.next()?.replace("\\040", " "), fields.next()?))
    });
    let above = mounts.filter(|(point, _)| point == "/" || is_below(path, point));
    above.max_by_key(|(point, _)| point.len()).map(|(_, kind)| kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_at_or_above_a_store_takes_it_off_the_overlay() {
        let table = "a /srv\\040a xfs rw 0 0\nb / overlay rw 0 0\nc /var/lib/docker/volumes ext4 rw 0 0\n\
                     d /k overlay ro 0 0\ne /k ext4 rw 0 0\n";
        for (path, kind) in
            [("/var/lib/docker", "overlay"), ("/srv a/docker", "xfs"), ("/k", "ext4"), ("/k3s", "overlay")]
        {
            assert_eq!(filesystem_of(path, table), Some(kind), "{path}");
        }
    }
}
