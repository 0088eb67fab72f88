//! The wire format of a machine's state in a replicated record.
//!
//! Fields are only added at the end. A node that rewrites a state drops the fields that it does not know.

use std::net::Ipv4Addr;

use fabric::codec::{self, CodecError};
use fabric::id::ObjectId;
use fabric::swarm::MAX_VALUE;
use fabric::trust::Arch;
use fleet::facts::{
    BootStage, ConfigProblem, ConfigProgress, Failure, FailureKind, LastStep, Lazy, OtherFile, ProblemKind,
};
use model::drift::Drift;
use model::names::is_host_name;
use model::text::Printable;
use rollout::{Baseline, Step};
use serde::{Deserialize, Serialize};

use super::run::Run;
use super::{Attempt, MachineState};
use crate::subjects::Fetched;

/// Name of a state in errors.
const STATE: &str = "machine state";
/// Enough zeros for the defaults of the fields that a state may lack: `step` and all after it.
const OPTIONAL_FIELDS: [u8; 50] = [0; 50];
/// Maximum string lengths in bytes, which leave room for a failure reason.
const MAX_NAME: usize = 48;
const MAX_IMAGE: usize = 40;
/// What stands for the beginning of a path that does not fit.
const CUT: &str = "...";
/// Most digits of the node id of a machine that waits for admission. They identify it, and leave room for the reason.
const MAX_ID: usize = 20;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Wire {
    change: u64,
    name: String,
    address: Option<Ipv4Addr>,
    image: String,
    version: String,
    release: Option<ObjectId>,
    /// The name of a [`BootStage`].
    stage: String,
    /// `STEP: REASON`; empty if there is no failure.
    failure: String,
    spare_mib: u32,
    configured: u64,
    /// The text of a [`ConfigProgress`].
    config_problem: String,
    needs_reboot: bool,
    step: Step,
    class: String,
    /// The name of a [`LastStep`].
    last: String,
    booting_seconds: u32,
    fetched: Fetched,
    lazy: Lazy,
    booted_at: u64,
    /// By [`arch_number`]; 0 if it is unknown.
    arch: u8,
    /// The encoded [`FailureKind`], so that a kind which this program does not know spoils no other field.
    failure_kind: Vec<u8>,
    /// Whether `config_problem` is a failure, whatever its words are.
    has_config_failed: bool,
    run: Run,
    baseline: Option<Baseline>,
    downloaded: u8,
    missing: String,
    other_file: Option<OtherFile>,
    is_u_boot: bool,
    busy: String,
    reboot_reason: String,
    /// The encoded [`ProblemKind`] of `config_problem`; empty for the usual one.
    problem_kind: Vec<u8>,
    drift: Drift,
}

/// Decodes a peer's state, and makes it safe to print. It may end before `step` or anywhere after that.
pub(super) fn decode(value: &[u8]) -> Result<MachineState, CodecError> {
    let wire: Wire = codec::decode_prefix(STATE, &[value, &OPTIONAL_FIELDS].concat())?;
    let mut fetched = wire.fetched;
    fetched.sources.truncate(Fetched::MAX_SOURCES);
    fetched.percent = fetched.percent.min(100);
    // Names end up in inventories and shell commands.
    let is_plain = wire.name.split(['.', '_']).all(is_host_name);
    // The stages that a newer program knows come after the firmware's.
    let stage = BootStage::named(&wire.stage).unwrap_or(BootStage::Node);
    let config_problem = printable(&wire.config_problem);
    let config = if wire.has_config_failed {
        let kind = codec::decode_prefix(STATE, &wire.problem_kind).unwrap_or_default();
        ConfigProgress::Failed(ConfigProblem { kind, text: config_problem })
    } else if config_problem.is_empty() {
        ConfigProgress::Done
    } else {
        ConfigProgress::Waits(config_problem.trim_prefix(ConfigProgress::WAITS).to_owned())
    };
    let arch = model::arch::ALL.into_iter().find(|arch| arch_number(*arch) == wire.arch);
    Ok(MachineState {
        change: wire.change,
        name: if is_plain { wire.name } else { String::new() },
        address: wire.address,
        image: printable(&wire.image),
        version: printable(&wire.version),
        release: wire.release,
        arch,
        stage,
        failure: decode_failure(&printable(&wire.failure), &wire.failure_kind),
        spare_mib: wire.spare_mib,
        configured: wire.configured,
        config,
        needs_reboot: wire.needs_reboot,
        step: wire.step,
        boot: Attempt {
            class: printable(&wire.class),
            last: LastStep::named(&wire.last),
            seconds: wire.booting_seconds,
            missing: printable(&wire.missing),
            other_file: wire.other_file,
            is_u_boot: wire.is_u_boot,
        },
        fetched,
        lazy: wire.lazy,
        booted_at: wire.booted_at,
        run: wire.run,
        baseline: wire.baseline,
        downloaded: wire.downloaded.min(100),
        busy: printable(&wire.busy),
        reboot_reason: printable(&wire.reboot_reason),
        drift: Drift { named: wire.drift.named.iter().map(|entry| printable(entry)).collect(), ..wire.drift },
    })
}

fn decode_failure(text: &str, kind: &[u8]) -> Option<Failure> {
    let (step, reason) = text.split_once(": ")?;
    // In 0.6.0, the kind of a failure in a rollout has no field.
    let padded = if kind.is_empty() { Vec::new() } else { [kind, &[0]].concat() };
    let mut kind = codec::decode_prefix(STATE, &padded).unwrap_or(FailureKind::Phase);
    // The id ends up in a shell command.
    if let FailureKind::Admission(request) = &mut kind {
        request.id = request.id.chars().take_while(char::is_ascii_hexdigit).collect();
    }
    Some(Failure::new(kind, step, reason))
}

/// Encodes a state, shortened to the limit of a record.
pub(super) fn encode(state: MachineState) -> Result<Vec<u8>, CodecError> {
    let mut wire = Wire {
        change: state.change,
        name: state.name,
        address: state.address,
        image: state.image,
        version: state.version,
        release: state.release,
        stage: state.stage.name().to_owned(),
        spare_mib: state.spare_mib,
        configured: state.configured,
        config_problem: state.config.text(),
        needs_reboot: state.needs_reboot,
        step: state.step,
        class: state.boot.class,
        last: state.boot.last.map_or_default(LastStep::name).to_owned(),
        booting_seconds: state.boot.seconds,
        fetched: state.fetched,
        lazy: state.lazy,
        booted_at: state.booted_at,
        arch: state.arch.map_or(0, arch_number),
        has_config_failed: matches!(state.config, ConfigProgress::Failed(_)),
        run: state.run,
        baseline: state.baseline,
        downloaded: state.downloaded,
        missing: state.boot.missing,
        other_file: state.boot.other_file,
        is_u_boot: state.boot.is_u_boot,
        busy: state.busy,
        reboot_reason: state.reboot_reason,
        drift: state.drift,
        ..Wire::default()
    };
    if let Some(problem) = state.config.problem().filter(|problem| problem.kind != ProblemKind::Other) {
        wire.problem_kind = codec::encode(STATE, &problem.kind)?;
    }
    if let Some(mut failure) = state.failure {
        wire.failure = failure.to_string();
        if let FailureKind::Admission(request) = &mut failure.kind {
            shorten(&mut request.id, MAX_ID);
        }
        wire.failure_kind = codec::encode(STATE, &failure.kind)?;
    }
    shorten(&mut wire.name, MAX_NAME);
    shorten(&mut wire.image, MAX_IMAGE);
    shorten(&mut wire.version, MAX_IMAGE);

    // The least important parts give way first.
    if excess(&wire)? > 0 {
        wire.fetched.sources.clear();
    }
    while excess(&wire)? > 0 && wire.drift.shorten() {}
    let room = wire.reboot_reason.len().saturating_sub(excess(&wire)?);
    shorten(&mut wire.reboot_reason, room);
    let too_long = excess(&wire)?;
    shorten_path(&mut wire.missing, too_long);
    let too_long = excess(&wire)?;
    wire.other_file = wire.other_file.take().and_then(|mut file| {
        shorten_path(&mut file.name, too_long);
        // An empty name would mean a boot menu.
        (too_long == 0 || !file.name.is_empty()).then_some(file)
    });
    let room = wire.busy.len().saturating_sub(excess(&wire)?);
    shorten(&mut wire.busy, room);
    let room = wire.config_problem.len().saturating_sub(excess(&wire)?);
    shorten(&mut wire.config_problem, room);
    let room = wire.failure.len().saturating_sub(excess(&wire)?);
    shorten(&mut wire.failure, room);
    if excess(&wire)? > 0 {
        wire.failure_kind.clear();
        wire.problem_kind.clear();
        wire.run = Run::default();
        wire.baseline = None;
        wire.drift = Drift::default();
    }
    bytes(&wire)
}

/// Encodes a state without shortening it. Empty last fields are left out, because `decode` pads the value with zeros.
fn bytes(wire: &Wire) -> Result<Vec<u8>, CodecError> {
    let mut bytes = codec::encode(STATE, wire)?;
    let last_fields = [
        wire.drift.more == 0,
        wire.drift.named.is_empty(),
        wire.problem_kind.is_empty(),
        wire.reboot_reason.is_empty(),
    ];
    bytes.truncate(bytes.len() - last_fields.into_iter().take_while(|is_empty| *is_empty).count());
    Ok(bytes)
}

/// Returns by how many bytes a state is too long for a record.
fn excess(wire: &Wire) -> Result<usize, CodecError> {
    Ok(bytes(wire)?.len().saturating_sub(MAX_VALUE))
}

fn printable(text: &str) -> String {
    Printable::line(text).to_string()
}

fn arch_number(arch: Arch) -> u8 {
    match arch {
        Arch::X86_64 => 1,
        Arch::Aarch64 => 2,
    }
}

/// Makes a path shorter by `bytes`, or empty. Its end says more than its beginning.
fn shorten_path(path: &mut String, bytes: usize) {
    if bytes > 0 {
        let rest = path.split_off(path.ceil_char_boundary(bytes + CUT.len()));
        *path = if rest.is_empty() { rest } else { format!("{CUT}{rest}") };
    }
}

fn shorten(text: &mut String, length: usize) {
    text.truncate(text.floor_char_boundary(length));
}

#[cfg(test)]
mod tests {
    use fabric::id::Hash;
    use model::identity::admission::Request;
    use rollout::State;

    use super::*;

    fn sent(state: MachineState) -> MachineState {
        let value = encode(state).unwrap();
        assert!(value.len() <= MAX_VALUE);
        decode(&value).unwrap()
    }

    #[test]
    fn the_words_of_a_failure_do_not_change_its_kind() {
        let request = Request { id: "3f".into(), is_revoked: true };
        for failure in [
            Failure::new(FailureKind::Admission(request), "waiting", "anders gesagt"),
            Failure::in_rollout("any words", Some(rollout::upgrade::Trouble::ResumeFails)),
            Failure::new(FailureKind::Busy, "first-stage", "later, please"),
            Failure::new(FailureKind::Broken, "kernel", "refused: 503 says a proxy"),
            Failure::new(FailureKind::Phase, "release", "this machine waits to be admitted, says a file"),
        ] {
            let state = MachineState { failure: Some(failure), ..MachineState::default() };
            assert_eq!(sent(state.clone()), state);
        }
        for config in [
            ConfigProgress::Failed("waiting for x failed".into()),
            ConfigProgress::Failed(ConfigProblem {
                kind: ProblemKind::UndoneEntries,
                text: "any words".into(),
            }),
            ConfigProgress::Waits("x".into()),
        ] {
            let state = MachineState { config, ..MachineState::default() };
            assert_eq!(sent(state.clone()), state);
        }
    }

    #[test]
    fn a_long_boot_file_of_another_server_keeps_its_end() {
        let name = format!("{}/old.efi", "d".repeat(120));
        let other_file = Some(OtherFile { server: Ipv4Addr::new(192, 168, 50, 2), name });
        let boot = Attempt { other_file, is_u_boot: true, ..Attempt::default() };
        let image = "i".repeat(MAX_IMAGE);
        let state = MachineState {
            name: "n".repeat(MAX_NAME),
            version: image.clone(),
            image,
            boot,
            ..MachineState::default()
        };
        let boot = sent(state).boot;
        let name = boot.other_file.unwrap().name;
        assert!(boot.is_u_boot && name.starts_with(CUT) && name.ends_with("/old.efi"), "{name}");
    }

    #[test]
    fn the_reason_for_busy_follows_all_that_older_nodes_read_and_fits_a_record() {
        let state = MachineState { busy: format!("a\n{}", "é".repeat(200)), ..MachineState::default() };
        let without = encode(MachineState::default()).unwrap();
        assert!(encode(state.clone()).unwrap().starts_with(without.strip_suffix(&[0]).unwrap()));
        assert!(sent(state).busy.starts_with("a éé"));
    }

    #[test]
    fn the_reason_for_a_reboot_follows_all_that_older_nodes_read_and_fits_a_record() {
        let state = MachineState { reboot_reason: "é".repeat(200), ..MachineState::default() };
        let without = encode(MachineState::default()).unwrap();
        assert!(encode(state.clone()).unwrap().starts_with(&without));
        assert!(sent(state).reboot_reason.starts_with("éé"));
    }

    #[test]
    fn an_unknown_kind_or_stage_spoils_nothing() {
        let failure = "root: no peer".into();
        let wire = Wire { stage: "later".into(), failure, failure_kind: vec![99, 1], ..Wire::default() };
        let state = decode(&codec::encode(STATE, &wire).unwrap()).unwrap();
        assert_eq!((state.stage, state.failure.unwrap().kind), (BootStage::Node, FailureKind::Phase));
    }

    #[test]
    fn a_state_may_end_before_its_step_or_within_it() {
        let head =
            (0_u64, "n1", None::<Ipv4Addr>, "", "", None::<ObjectId>, "dhcp", "", 0_u32, 0_u64, "", false);
        let mut value = codec::encode(STATE, &head).unwrap();
        assert_eq!(decode(&value), Ok(MachineState { name: "n1".into(), ..MachineState::default() }));
        let step = Step { rollout: 7, state: State::Failed, round: 3, alarm: None };
        value.extend(codec::encode(STATE, &step).unwrap().strip_suffix(&[0]).unwrap());
        assert_eq!(decode(&value).unwrap().step, step, "no alarm");
    }

    #[test]
    fn a_state_fits_a_record_and_keeps_the_beginning_of_the_failure() {
        let text = |letter: &str| letter.repeat(64);
        let reason = format!("no peer answers {}", "é".repeat(200));
        let state = MachineState {
            change: u64::MAX,
            name: text("n"),
            address: Some(Ipv4Addr::BROADCAST),
            image: text("i"),
            version: text("v"),
            release: Some(ObjectId(Hash::of(b"release"))),
            stage: BootStage::FirstStage,
            failure: Some(Failure::new(FailureKind::Phase, "root", &reason)),
            spare_mib: u32::MAX,
            configured: 12,
            needs_reboot: true,
            step: Step { rollout: u32::MAX, state: State::Settled, round: u16::MAX, alarm: Some(u32::MAX) },
            boot: Attempt {
                class: String::new(),
                last: Some(LastStep::Report),
                seconds: 9000,
                missing: text("m"),
                other_file: Some(OtherFile { server: Ipv4Addr::BROADCAST, name: text("o") }),
                is_u_boot: true,
            },
            fetched: Fetched { percent: 50, sources: vec![(Ipv4Addr::BROADCAST, 6); Fetched::MAX_SOURCES] },
            booted_at: 1000,
            ..MachineState::default()
        };
        let failure = sent(state).failure.unwrap();
        assert!(failure.to_string().starts_with("root: no"), "{failure}");
    }

    #[test]
    fn a_peer_cannot_inject_text_into_inventories_commands_or_terminals() {
        let request = Request { id: "3f`reboot`".into(), is_revoked: false };
        let received = |name: &str| {
            sent(MachineState {
                name: name.into(),
                failure: Some(Failure::new(FailureKind::Admission(request.clone()), "x", "a\x1b[2J\nb")),
                boot: Attempt { class: "a\nb".into(), ..Attempt::default() },
                ..MachineState::default()
            })
        };
        for name in
            ["x ansible_host={{lookup('pipe','id')}} #", "x\n10.0.0.1 ldap", "-oProxyCommand", "n[1-9]"]
        {
            assert_eq!(received(name).name, "");
        }
        let honest = received("n01.lab");
        assert_eq!((honest.name.as_str(), honest.boot.class.as_str()), ("n01.lab", "a b"));
        let failure = honest.failure.unwrap();
        assert_eq!((failure.reason.as_str(), failure.admission().unwrap().id.as_str()), ("a [2J b", "3f"));
    }
}
