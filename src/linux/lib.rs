//! File formats and system calls of Linux. Knows no fabric, and imports no other crate of this project.
//!
//! | module | owns |
//! |---|---|
//! | [`archive`] | reading files that may be compressed |
//! | [`command`] | running operators' commands: hooks, health checks, packages |
//! | [`cpus`] | the CPUs on which this process runs |
//! | [`directory_watch`] | waiting for changes in a directory |
//! | [`efi`] | UEFI variables |
//! | [`elf`] | ELF files: machine, linkage, sections |
//! | [`file_head`] | reading files with a limit on their size |
//! | [`inhibitors`] | the programs that block a shutdown |
//! | [`initrd`] | the initramfs that the kernel has kept |
//! | [`interface`] | network interfaces and their addresses |
//! | [`jobs`] | whether jobs of a workload manager run |
//! | [`kernel_log`] | the last messages of the kernel |
//! | [`kexec`] | reboots, with and without firmware |
//! | [`little_endian`] | numbers in the headers of files |
//! | [`mac`] | MAC addresses |
//! | [`memory`] | the memory of this machine |
//! | [`module_index`] | the index of a kernel's modules |
//! | [`neighbour_table`] | the limits of the kernel's ARP table |
//! | [`pstore`] | the log that a crashed kernel has left in the firmware |
//! | [`root_dir`] | files of a mounted image, opened inside that image only |
//! | [`selinux`] | the SELinux settings of a root, and the labels of its files |
//! | [`squashfs`] | writing a root, and reading it without a mount, also during its download |
//! | [`tool`] | running the programs that build images and disks |
//! | [`uptime`] | since when the kernel runs |
//! | [`wildcard`] | patterns with `*`, `?` and `[…]` |
//! | [`work_dir`] | directories that do not outlast a killed command for long |

pub mod archive;
pub mod command;
pub mod cpus;
pub mod directory_watch;
pub mod efi;
pub mod elf;
pub mod file_head;
pub mod inhibitors;
pub mod initrd;
pub mod interface;
pub mod jobs;
pub mod kernel_log;
pub mod kexec;
pub mod little_endian;
pub mod mac;
pub mod memory;
pub mod module_index;
pub mod neighbour_table;
pub mod pstore;
pub mod root_dir;
pub mod selinux;
pub mod squashfs;
pub mod tool;
pub mod uptime;
pub mod wildcard;
pub mod work_dir;
