//! Copies a few files of a squashfs into a directory, without privileges.
