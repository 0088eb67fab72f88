//! A secret that a TPM 2.0 derives at each boot. Nothing is stored, in the TPM or elsewhere.
//!
//! The TPM derives a primary HMAC key from its seed and a [template]. The template contains a policy: the
//! present values of PCR 7, which records the state of Secure Boot, and of PCR 15, which is zero at boot. So another
//! boot state gets another key, and cannot use this one. Afterwards PCR 15 is extended, so that no user of the booted
//! system can repeat these commands.
//!
//! The commands are those of the TPM 2.0 Library specification, part 3; their structures are in part 2.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use fabric::id::Hash;
use fabric::trust::TrustRoot;

/// The kernel's resource manager, which exists for a TPM 2.0 only.
const DEVICE: &str = "/dev/tpmrm0";
/// Exists if the firmware announces a TPM 2.0.
const ANNOUNCED: &str = "/sys/firmware/acpi/tables/TPM2";
/// How long the driver may take to find an announced TPM, and how often the device is checked.
const PROBE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_millis(50));

/// Attempts to derive the secret. One fails if the kernel extends any PCR meanwhile, as IMA does.
const ATTEMPTS: usize = 8;
/// How often a command is sent to a TPM that is busy, and the pause in between.
const BUSY: (usize, Duration) = (50, Duration::from_millis(100));
/// Longest response (bytes): the kernel's buffer.
const MAX_RESPONSE: usize = 4096;
/// Tag, size and code.
const HEADER: usize = 10;

/// What the HMAC covers before the trust root. A change would give every machine a new identity.
const LABEL: &[u8] = b"bootfabric 1 identity";

const CREATE_PRIMARY: u32 = 0x131;
const HMAC: u32 = 0x155;
const FLUSH_CONTEXT: u32 = 0x165;
const START_AUTH_SESSION: u32 = 0x176;
const PCR_READ: u32 = 0x17e;
const POLICY_PCR: u32 = 0x17f;
const PCR_EXTEND: u32 = 0x182;
const POLICY_GET_DIGEST: u32 = 0x189;

const OWNER: u32 = 0x4000_0001;
const NULL: u32 = 0x4000_0007;
/// The session for an empty password.
pub(super) const PASSWORD: u32 = 0x4000_0009;
const LOCK_PCR: u32 = 15;

pub(super) const SHA256: [u8; 2] = [0, 0x0b];
/// An empty sized buffer.
const EMPTY: [u8; 2] = [0, 0];
/// `TPML_PCR_SELECTION`: one bank, SHA-256, three bytes of bits with PCR 7 and PCR 15.
const PCRS: [u8; 10] = [0, 0, 0, 1, 0, 0x0b, 3, 0x80, 0x80, 0];
/// `fixedTPM`, `fixedParent`, `sensitiveDataOrigin`, `adminWithPolicy`, `noDA`, `sign`.
/// Without `userWithAuth` the policy is the only way to use the key; with `noDA` a lockout does not affect it.
const ATTRIBUTES: u32 = 0x0004_04b2;

/// Why the TPM gives no secret. The texts are short, because they travel in the state of a machine.
#[derive(Debug, thiserror::Error)]
pub(super) enum TpmError {
    #[error("the kernel does not find the TPM: check its driver (`dmesg`) and the firmware's settings")]
    NoDevice,
    #[error("the TPM does not answer: {0}")]
    Io(#[from] io::Error),
    #[error("the TPM's answer is malformed: update its firmware")]
    Malformed,
    #[error("the TPM has no SHA-256 bank: enable it in the firmware's settings")]
    NoSha256,
    #[error("the firmware measures nothing into the TPM: enable that in its settings")]
    NotMeasured,
    #[error("an earlier kernel has locked the TPM (PCR 15): reboot through the firmware")]
    Used,
    #[error("the TPM has an owner password: remove it, or clear the TPM in the firmware's settings")]
    OwnerPassword,
    #[error("the TPM is locked or disabled ({0:#x}): enable or clear it in the firmware's settings")]
    Locked(u32),
    #[error("the TPM's PCRs keep changing: reboot the machine")]
    PcrChanged,
    #[error("the TPM refuses the command {command:#x} with the error {code:#x}: try to clear it")]
    Refused { command: u32, code: u32 },
}

impl TpmError {
    /// Interprets a response code (part 2, section 6.6).
    fn of(command: u32, code: u32) -> Self {
        // Codes with bit 7 also name the handle, session or parameter.
        match (command, if code & 0x80 == 0 { code } else { code & 0xbf }) {
            // TPM_RC_HASH
            (_, 0x083) => Self::NoSha256,
            // TPM_RC_AUTH_FAIL, TPM_RC_BAD_AUTH
            (CREATE_PRIMARY, 0x08e | 0x0a2) => Self::OwnerPassword,
            // TPM_RC_HIERARCHY, TPM_RC_INITIALIZE, TPM_RC_FAILURE, TPM_RC_DISABLED, TPM_RC_LOCKOUT
            (_, 0x085 | 0x100 | 0x101 | 0x120 | 0x921) => Self::Locked(code),
            (_, 0x128) => Self::PcrChanged,
            _ => Self::Refused { command, code },
        }
    }
}

/// What the TPM has derived.
pub(super) struct Derived {
    pub(super) secret: [u8; 32],
    /// A fingerprint of PCR 7.
    pub(super) boot_state: String,
}

/// A connection to a TPM.
pub(super) struct Tpm<D>(pub(super) D);

impl Tpm<File> {
    /// Opens this machine's TPM; `None` if it has no TPM 2.0.
    pub(super) fn of_this_machine() -> Option<Result<Self, TpmError>> {
        let is_announced = Path::new(ANNOUNCED).exists();
        let began = Instant::now();
        while !Path::new(DEVICE).exists() {
            if !is_announced || began.elapsed() >= PROBE.0 {
                return is_announced.then_some(Err(TpmError::NoDevice));
            }
            std::thread::sleep(PROBE.1);
        }
        Some(File::options().read(true).write(true).open(DEVICE).map(Self).map_err(Into::into))
    }
}

impl<D: Read + Write> Tpm<D> {
    /// Derives the machine's secret for one fabric, then locks it until the next boot through the firmware.
    pub(super) fn secret(&mut self, trust_root: &TrustRoot) -> Result<Derived, TpmError> {
        let [boot_state, lock] = self.pcrs()?;
        if boot_state == [0; 32] {
            return Err(TpmError::NotMeasured);
        }
        if lock != [0; 32] {
            return Err(TpmError::Used);
        }
        let message = [LABEL, trust_root.as_bytes()].concat();
        let secret = (0..ATTEMPTS)
            .map(|_| self.hmac(&message))
            .find(|outcome| !matches!(outcome, Err(TpmError::PcrChanged)))
            .unwrap_or(Err(TpmError::PcrChanged))?;
        self.lock()?;
        Ok(Derived { secret, boot_state: Hash::from_bytes(boot_state).short() })
    }

    /// Makes the secret unavailable until the next boot through the firmware. Safe to repeat.
    pub(super) fn lock(&mut self) -> Result<(), TpmError> {
        if self.pcrs()?[1] == [0; 32] {
            self.extend(LOCK_PCR, Hash::of(LABEL).as_bytes())?;
        }
        Ok(())
    }

    pub(super) fn extend(&mut self, pcr: u32, digest: &[u8; 32]) -> Result<(), TpmError> {
        self.run(PCR_EXTEND, pcr, Some(PASSWORD), &[&[0, 0, 0, 1], &SHA256, digest]).map(drop)
    }

    /// Reads PCR 7 and PCR 15. Without this check a policy for a missing bank would succeed, and bind nothing.
    fn pcrs(&mut self) -> Result<[[u8; 32]; 2], TpmError> {
        let response = self.send(PCR_READ, false, &PCRS)?;
        // The update counter, the PCRs that were read, and the number of digests.
        let digests =
            response.get(4..).and_then(|rest| rest.strip_prefix(&PCRS)?.strip_prefix(&[0, 0, 0, 2]));
        let (first, rest) = digest(digests.ok_or(TpmError::NoSha256)?)?;
        Ok([first, digest(rest)?.0])
    }

    /// Computes the HMAC with the key of the present PCRs.
    pub(super) fn hmac(&mut self, message: &[u8]) -> Result<[u8; 32], TpmError> {
        self.in_session(|tpm, session| {
            let policy = digest(&tpm.run(POLICY_GET_DIGEST, session, None, &[])?)?.0;
            tpm.hmac_with(&policy, session, message)
        })
    }

    /// Runs `work` in a policy session that has checked the present PCRs.
    pub(super) fn in_session<T>(
        &mut self,
        work: impl FnOnce(&mut Self, u32) -> Result<T, TpmError>,
    ) -> Result<T, TpmError> {
        // Unbound, a nonce that nothing uses, no salt, a policy session, no cipher.
        let start: [&[u8]; 6] = [&NULL.to_be_bytes(), &sized(&[0; 16]), &EMPTY, &[1], &[0, 0x10], &SHA256];
        let session = handle(&self.run(START_AUTH_SESSION, NULL, None, &start)?)?;
        let outcome = self.run(POLICY_PCR, session, None, &[&EMPTY, &PCRS]).and_then(|_| work(self, session));
        self.flush(session);
        outcome
    }

    /// Computes the HMAC with the key that has `policy`, as authorised by `session`.
    pub(super) fn hmac_with(
        &mut self,
        policy: &[u8; 32],
        session: u32,
        message: &[u8],
    ) -> Result<[u8; 32], TpmError> {
        // No password or data of our own, and no creation data.
        let create: [&[u8]; 4] = [&sized(&[0; 4]), &sized(&template(policy)), &EMPTY, &[0; 4]];
        let key = handle(&self.run(CREATE_PRIMARY, OWNER, Some(PASSWORD), &create)?)?;
        let response = self.run(HMAC, key, Some(session), &[&sized(message), &SHA256]);
        self.flush(key);
        // After the size of the parameters.
        Ok(digest(response?.get(4..).unwrap_or_default())?.0)
    }

    fn flush(&mut self, handle: u32) {
        // The kernel flushes what is left when the device is closed.
        let _ = self.run(FLUSH_CONTEXT, handle, None, &[]);
    }

    /// Runs a command on `handle`, which `session` authorises. Returns the response without its header.
    pub(super) fn run(
        &mut self,
        command: u32,
        handle: u32,
        session: Option<u32>,
        parameters: &[&[u8]],
    ) -> Result<Vec<u8>, TpmError> {
        let mut body = handle.to_be_bytes().to_vec();
        if let Some(session) = session {
            // Nine bytes: the session, no nonce, `continueSession`, no HMAC.
            body.extend([&[0, 0, 0, 9][..], &session.to_be_bytes(), &EMPTY, &[1], &EMPTY].concat());
        }
        body.extend(parameters.concat());
        self.send(command, session.is_some(), &body)
    }

    fn send(&mut self, command: u32, has_session: bool, body: &[u8]) -> Result<Vec<u8>, TpmError> {
        let tag = [0x80, if has_session { 2 } else { 1 }];
        let size = u32::try_from(HEADER + body.len()).map_err(io::Error::other)?;
        let request = [&tag[..], &size.to_be_bytes(), &command.to_be_bytes(), body].concat();
        let mut attempts = 1;
        loop {
            self.0.write_all(&request)?;
            match self.receive()? {
                (0, response) => return Ok(response),
                // TPM_RC_YIELDED, TPM_RC_TESTING, TPM_RC_RETRY
                (0x908 | 0x90a | 0x922, _) if attempts < BUSY.0 => std::thread::sleep(BUSY.1),
                (code, _) => return Err(TpmError::of(command, code)),
            }
            attempts += 1;
        }
    }

    /// Reads the code and the body of a response.
    fn receive(&mut self) -> Result<(u32, Vec<u8>), TpmError> {
        let mut response = Vec::new();
        let mut buffer = [0; MAX_RESPONSE];
        loop {
            let count = self.0.read(&mut buffer)?;
            response.extend(buffer.iter().take(count));
            if let Some(([_, _, a, b, c, d, code @ ..], body)) = response.split_first_chunk::<HEADER>()
                && u64::from(u32::from_be_bytes([*a, *b, *c, *d])) == response.len() as u64
            {
                return Ok((u32::from_be_bytes(*code), body.to_vec()));
            }
            if count == 0 || response.len() > MAX_RESPONSE {
                return Err(TpmError::Malformed);
            }
        }
    }
}

/// Returns the `TPMT_PUBLIC` of the key: a keyed hash for HMAC with SHA-256. A change would give every machine a new identity.
fn template(policy: &[u8; 32]) -> Vec<u8> {
    [&[0, 8][..], &SHA256, &ATTRIBUTES.to_be_bytes(), &sized(policy), &[0, 5], &SHA256, &EMPTY].concat()
}

/// Returns a `TPM2B`: the bytes after their number.
pub(super) fn sized(bytes: &[u8]) -> Vec<u8> {
    [&u16::try_from(bytes.len()).unwrap_or(u16::MAX).to_be_bytes(), bytes].concat()
}

/// Splits a `TPM2B` of 32 bytes off a response.
fn digest(response: &[u8]) -> Result<([u8; 32], &[u8]), TpmError> {
    let split = response.strip_prefix(&[0, 32]).and_then(<[u8]>::split_first_chunk);
    split.map(|(digest, rest)| (*digest, rest)).ok_or(TpmError::Malformed)
}

/// Reads the handle at the start of a response.
fn handle(response: &[u8]) -> Result<u32, TpmError> {
    response.first_chunk().map(|bytes| u32::from_be_bytes(*bytes)).ok_or(TpmError::Malformed)
}
