//! Templates, host lists and inventories, compared with Ansible and ClusterShell.
