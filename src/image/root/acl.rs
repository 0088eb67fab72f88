//! Narrows a file's mode when its access control list (ACL) is dropped, so that nobody gains access (acl(5)).
//!
//! With an ACL, the group bits of a mode are its mask, and not the group's rights. And a user or a group that the
//! ACL names may have fewer rights than the file's group, or than everybody else.

use crate::tar::{attributes, record_value};

/// The extended attributes with the access ACL of a file, and with the default ACL of a directory.
pub(super) const ATTRIBUTES: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];
/// The pax keys under which tar programs store the access ACL, the default ACL and an NFSv4 ACL as text.
const KEYS: [&[u8]; 3] = [b"SCHILY.acl.access", b"SCHILY.acl.default", b"SCHILY.acl.ace"];

/// Whom an entry is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tag {
    Owner,
    User,
    OwningGroup,
    Group,
    Mask,
    Others,
}

/// Whether the pax `records` of a tar entry contain an ACL.
pub(super) fn has_acl(records: &[u8]) -> bool {
    let attributes = attributes(records);
    ATTRIBUTES.iter().any(|name| attributes.contains_key(*name))
        || KEYS.iter().any(|key| record_value(records, key).is_some())
}

/// Returns the mode for a tar entry with `mode` and these `records`. An unreadable ACL leaves rights only to the owner.
pub(super) fn narrowed(mode: u32, records: &[u8]) -> u32 {
    let entries = match (attributes(records).get(ATTRIBUTES[0]), record_value(records, KEYS[0])) {
        (Some(bytes), _) => decode(bytes),
        (None, Some(text)) => parse(&String::from_utf8_lossy(text)),
        (None, None) if record_value(records, KEYS[2]).is_some_and(has_denial) => None,
        (None, None) => return mode,
    };
    let Some(entries) = entries else { return mode & !0o77 };
    let mask = entries.iter().find(|(tag, _)| *tag == Tag::Mask).map_or(7, |(_, rights)| *rights);
    let mut group = mask;
    let mut others = 7;
    // Without the ACL, a named user counts as the group or as others, and the members of a named group as others.
    for (tag, rights) in entries {
        if matches!(tag, Tag::User | Tag::OwningGroup) {
            group &= rights;
        }
        if matches!(tag, Tag::User | Tag::Group) {
            others &= rights & mask;
        }
    }
    mode & (0o7700 | (group << 3) | others)
}

/// Whether an NFSv4 ACL takes a right away from somebody.
fn has_denial(list: &[u8]) -> bool {
    memchr::memmem::find(list, b":deny").is_some()
}

/// Decodes the attribute: a version, then tag, rights and id of each entry (Linux, `posix_acl_xattr.h`).
fn decode(bytes: &[u8]) -> Option<Vec<(Tag, u32)>> {
    let (entries, rest) = bytes.strip_prefix(&[2, 0, 0, 0])?.as_chunks::<8>();
    let entry = |[tag, _, rights, ..]: &[u8; 8]| {
        // Each tag is one bit, in this order.
        let tags = [Tag::Owner, Tag::User, Tag::OwningGroup, Tag::Group, Tag::Mask, Tag::Others];
        Some((*tags.get(tag.trailing_zeros() as usize)?, u32::from(*rights)))
    };
    entries.iter().map(entry).collect::<Option<_>>().filter(|_| rest.is_empty())
}

/// Parses entries such as `user:www-data:rw-`. GNU tar ends each with a line break, and libarchive may add `:ID`.
fn parse(text: &str) -> Option<Vec<(Tag, u32)>> {
    let mut entries = Vec::new();
    for line in text.split([',', '\n']).filter(|line| !line.trim().is_empty()) {
        let mut fields = line.trim().split(':');
        let tag = match (fields.next()?, fields.next()?) {
            ("user", "") => Tag::Owner,
            ("user", _) => Tag::User,
            ("group", "") => Tag::OwningGroup,
            ("group", _) => Tag::Group,
            ("mask", "") => Tag::Mask,
            ("other", "") => Tag::Others,
            _ => return None,
        };
        let letters = fields.next()?.get(..3)?;
        let bits = [('r', 4), ('w', 2), ('x', 1)].into_iter().filter(|(letter, _)| letters.contains(*letter));
        entries.push((tag, bits.map(|(_, bit)| bit).sum()));
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_gains_what_the_list_has_denied() {
        for (list, mode, expected) in [
            ("user::rw-,user:33:rw-,group::---,mask::rw-,other::---", 0o660, 0o600),
            ("user::rwx\ngroup::r-x\ngroup:adm:r-x\nmask::r-x\nother::r-x\n", 0o2755, 0o2755),
            ("user::rw-,user:guest:---:7,group::r--,mask::r--,other::r--", 0o644, 0o600),
            ("user::rw-,group::rw-,group:guests:---,mask::r--,other::r--", 0o664, 0o640),
            ("nonsense", 0o4755, 0o4700),
        ] {
            let record = format!(" SCHILY.acl.access={list}\n");
            assert_eq!(
                narrowed(mode, format!("{}{record}", record.len() + 2).as_bytes()),
                expected,
                "{list}"
            );
        }
    }
}
