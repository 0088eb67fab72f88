//! Backups, restores and operator keys, with real nodes.
