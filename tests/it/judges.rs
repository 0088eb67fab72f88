//! The programs that read what the configuration writes judge it.
