//! The phase `identity`: chooses the node's key before the agent starts.
//!
//! In a private fabric the machine may *claim* its key: it asks a member for the key that is derived for a listed machine.

use std::path::Path;
use std::time::Duration;

use machine::identity;
use model::identity::claim::Answer;
use model::identity::{KeepIdentity, KeySource};
use model::paths::STATE;

use crate::boot::Boot;
use crate::phase::{Host, PhaseError};
use crate::trust_root;
use crate::{admission, agent_phases};

/// Pause between two claims while the machine's previous boot counts as online.
const PAUSE: Duration = Duration::from_secs(2);

/// Chooses the key. A fault of the TPM or the firmware is a warning: the machine continues with a new key.
pub(crate) fn identity(boot: &mut Boot, deadline: Duration) -> Result<String, PhaseError> {
    let state = Path::new(STATE);
    let trust_root = trust_root::read()?;
    let mac = boot.nic.as_ref().map_or_default(|nic| nic.mac.to_string());
    let keep = match boot.line.keep_identity {
        // An open fabric needs no admission, so by default it leaves the TPM to others.
        KeepIdentity::Auto if !agent_phases::is_private() => KeepIdentity::Never,
        keep => keep,
    };
    let mut own = identity::establish(state, keep, &trust_root, mac)?;
    if !own.problem.is_empty() {
        boot.console.print(&format!("Warning: {}", own.problem));
    }
    // A key that the previous kernel passed on is a member already. A claimed key on a disk may have been withdrawn.
    let claims = matches!(own.source, KeySource::Memory | KeySource::List) && !machine::carry::has_arrived();
    if claims && agent_phases::is_private() {
        let began = boot.now();
        let answer = loop {
            let answer = admission::claim(boot, trust_root);
            let waited = boot.now().saturating_sub(began);
            if !matches!(answer, Some(Answer::Online(_))) || waited >= deadline {
                break answer;
            }
            boot.show_waiting("identity", waited, "its previous boot to time out");
            boot.idle(PAUSE);
        };
        admission::apply(answer, &mut own)?;
    }
    Ok(own.source.to_string())
}
