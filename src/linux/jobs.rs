//! Finds out whether jobs of a workload manager run on this machine.
//!
//! A job is a Slurm step in `/proc`, or a marker: any entry in a directory that the caller names.

use std::fs;
use std::path::{Path, PathBuf};

/// Looks for jobs. It blocks for some milliseconds for each thousand processes.
#[derive(Debug)]
pub struct JobFinder {
    processes: PathBuf,
    markers: PathBuf,
    /// The process that was a job step at the last search.
    last_step: Option<PathBuf>,
}

impl JobFinder {
    /// Returns a finder of Slurm's job steps in `processes`, which is `/proc`, and of any entry in `markers`.
    pub fn new(processes: &Path, markers: &Path) -> Self {
        Self { processes: processes.to_owned(), markers: markers.to_owned(), last_step: None }
    }

    /// Whether a job runs now.
    pub fn any(&mut self) -> bool {
        self.find().is_some()
    }

    /// Returns the name of a job that runs now: that of its marker, or the id of its step.
    pub fn find(&mut self) -> Option<String> {
        let entries = |directory| fs::read_dir(directory).into_iter().flatten().flatten();
        if let Some(marker) = entries(&self.markers).next() {
            return Some(marker.file_name().to_string_lossy().into_owned());
        }
        // Several machines of a lab see the same processes, so skip steps in other network namespaces.
        let network = |process: &Path| fs::read_link(process.join("ns/net")).ok();
        let own = network(&self.processes.join("self"));
        let is_own_step = |process: &PathBuf| {
            is_slurm_step(process) && network(process).is_none_or(|other| own.is_none() || own == Some(other))
        };
        let last = self.last_step.take().filter(is_own_step);
        self.last_step =
            last.or_else(|| entries(&self.processes).map(|entry| entry.path()).find(is_own_step));
        let title = fs::read_to_string(self.last_step.as_ref()?.join("cmdline")).unwrap_or_default();
        Some(title.split(['[', ']']).nth(1).unwrap_or_default().to_owned())
    }
}

/// Whether `process`, a directory of `/proc`, manages a step of a Slurm job.
///
/// Such a process has a title like `slurmstepd: [12.batch]`; Debian names it `slurmstepd-wlm`. Another `slurmstepd`, with
/// the argument `infinity`, only keeps a control group alive. Any user can choose a title, so the process must
/// belong to root.
pub fn is_slurm_step(process: &Path) -> bool {
    let read = |name| String::from_utf8_lossy(&fs::read(process.join(name)).unwrap_or_default()).into_owned();
    // The name comes first: reading a command line waits for a lock of that process's memory.
    read("comm").starts_with("slurmstepd")
        && read("cmdline").split_once(": [").is_some_and(|(_, step)| !step.contains("infinity"))
        && read("status").contains("\nUid:\t0\t")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_step_of_root_or_a_marker_is_a_job() {
        let directory = tempfile::tempdir().unwrap();
        let processes = directory.path().join("proc");
        let markers = directory.path().join("jobs");
        let start = |pid: &str, name: &str, title: &str, uid: u32| {
            let status = format!("Name:\t{name}\nUid:\t{uid}\t1001\t0\t0\n");
            fs::create_dir_all(processes.join(pid)).unwrap();
            for (file, text) in [("comm", &*format!("{name}\n")), ("cmdline", title), ("status", &status)] {
                fs::write(processes.join(pid).join(file), text).unwrap();
            }
        };
        let mut finder = JobFinder::new(&processes, &markers);
        start("1", "slurmd", "slurmd\0-D\0", 0);
        start("2", "slurmstepd", "/usr/sbin/slurmstepd\0infinity\0", 0);
        start("3", "slurmstepd", "slurmstepd: [7.batch]\0", 1001);
        assert!(!finder.any());
        start("4", "slurmstepd-wlm", "slurmstepd-wlm: [7.0]\0", 0);
        assert!(finder.any() && finder.find().unwrap() == "7.0");
        for (pid, network) in [("self", "net:[1]"), ("4", "net:[2]")] {
            fs::create_dir_all(processes.join(pid).join("ns")).unwrap();
            std::os::unix::fs::symlink(network, processes.join(pid).join("ns/net")).unwrap();
        }
        assert!(!finder.any(), "that is the step of another machine of a lab");
        fs::remove_dir_all(processes.join("4")).unwrap();
        fs::create_dir(&markers).unwrap();
        assert!(!finder.any());
        fs::write(markers.join("17.head"), "").unwrap();
        assert!(finder.any());
    }
}
