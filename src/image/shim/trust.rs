//! Reads the signer of a shim, and the certificates and program versions that the shim accepts.
//!
//! A shim carries its distribution's certificates in the section `.vendor_cert`, and starts what they have signed. The
//! section `.sbatlevel` has the oldest generation of each program that it still starts (SBAT.md in shim's source).
//! A generation here is SBAT's security version, which a program states in its section `.sbat`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use linux::efi::signatures::{self, Entry};
use linux::little_endian::u32_at;
use linux::tool::{SBVERIFY, ToolError};
use memchr::memmem;
use object::read::pe::PeFile64;
use object::{LittleEndian, Object, ObjectSection, pe};
use operator::cold_start::shims::{Generations, older};

/// The names of the certificates with which Microsoft signs shims. Firmware has one of them, or both.
const AUTHORITIES: [&str; 2] = ["Microsoft Corporation UEFI CA 2011", "Microsoft UEFI CA 2023"];

fn section<'a>(program: &'a [u8], name: &str) -> Option<&'a [u8]> {
    PeFile64::parse(program).ok()?.section_by_name(name)?.data().ok()
}

/// Whether the signatures of `program` name Microsoft. Only firmware has the keys to verify them.
pub(crate) fn names_microsoft(program: &[u8]) -> bool {
    signatures_name(program, "Microsoft")
}

/// Returns those of Microsoft's authorities that the signatures of `program` name.
pub(super) fn authorities(program: &[u8]) -> BTreeSet<&'static str> {
    AUTHORITIES.into_iter().filter(|name| signatures_name(program, name)).collect()
}

/// Whether one of Microsoft's authorities has not signed `shim`. Firmware that trusts only that one refuses the shim.
pub(crate) fn lacks_an_authority(shim: &[u8]) -> bool {
    authorities(shim).len() < AUTHORITIES.len()
}

/// Names the authorities of which firmware must trust one to start `shim`.
pub(crate) fn needed_authority(shim: &[u8]) -> String {
    let names: Vec<String> = authorities(shim).iter().map(|name| format!("\"{name}\"")).collect();
    if names.is_empty() { "the issuer that `sbverify --list` shows".to_owned() } else { names.join(" or ") }
}

fn signatures_name(program: &[u8], name: &str) -> bool {
    let signatures = || {
        let file = PeFile64::parse(program).ok()?;
        // This entry has an offset in the file, although its name says otherwise.
        let table = file.data_directory(pe::IMAGE_DIRECTORY_ENTRY_SECURITY)?;
        program.get(table.virtual_address.get(LittleEndian) as usize..)
    };
    signatures().is_some_and(|signatures| memmem::find(signatures, name.as_bytes()).is_some())
}

/// Whether `shim` has revoked the generation of `program`.
pub(crate) fn has_revoked(shim: &[u8], program: &[u8]) -> bool {
    older(&generations(program), &least_generations(shim)).is_some()
}

pub(super) fn generations(program: &[u8]) -> Generations {
    parse_generations(section(program, ".sbat").unwrap_or_default())
}

/// Returns the oldest generations that `shim` starts. It writes them into the firmware, where older shims obey them too.
pub(super) fn least_generations(shim: &[u8]) -> Generations {
    // A version, and then the offset of the list that applies by default. It counts from the end of the version.
    let level = section(shim, ".sbatlevel").and_then(|level| level.get(4 + u32_at(level, 4)? as usize..));
    parse_generations(level.unwrap_or_default())
}

/// Parses lines that begin with `NAME,GENERATION`, up to the first NUL.
fn parse_generations(list: &[u8]) -> Generations {
    let text = String::from_utf8_lossy(list.split(|byte| *byte == 0).next().unwrap_or_default());
    let parse = |line: &str| {
        let mut fields = line.split(',');
        Some((fields.next()?.to_owned(), fields.next()?.parse().ok()?))
    };
    text.lines().filter_map(parse).collect()
}

/// Returns the certificates that a shim trusts, in DER; `None` if `program` is no shim.
pub(crate) fn certificates(program: &[u8]) -> Option<Vec<Vec<u8>>> {
    let table = section(program, ".vendor_cert")?;
    // The sizes of what is trusted and what is revoked, and then their offsets.
    let size = u32_at(table, 0)? as usize;
    let trusted = table.get(u32_at(table, 8)? as usize..)?.get(..size)?;
    let mut listed = Vec::new();
    for entry in signatures::decode(trusted) {
        if let Entry::Certificate(der) = entry {
            listed.push(der);
        }
    }
    // A shim has either a database or one certificate.
    Some(if listed.is_empty() { vec![trusted.to_vec()] } else { listed })
}

pub(super) fn is_signed_by(certificates: &[Vec<u8>], program: &[u8]) -> anyhow::Result<bool> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("program");
    let pem = directory.path().join("certificate");
    fs::write(&file, program)?;
    for der in certificates {
        let lines: Vec<String> = der.chunks(48).map(|chunk| STANDARD.encode(chunk)).collect();
        let text = format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"));
        fs::write(&pem, text)?;
        match SBVERIFY.run([Path::new("--cert"), &pem, &file]) {
            Ok(()) => return Ok(true),
            Err(ToolError::Failed { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(false)
}
