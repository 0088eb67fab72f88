//! What a plan tells the operator. Each rule has its own notes, beside its code.

use derive_more::{Display, From};

use crate::plan::set_config::{self, encryption, list, network};
use crate::plan::{
    Unchecked, admission, boots, families, images, keys, known, members, owners, rollouts, secure_boot,
    succession, upgrade,
};

/// A warning or a remark.
#[derive(Debug, Clone, Display, From)]
#[expect(missing_docs, reason = "each variant is named after the module of its notes")]
pub enum Note {
    Effects(Unchecked),
    Admission(admission::Note),
    Config(set_config::Note),
    Encryption(encryption::Note),
    List(list::Note),
    Network(network::Note),
    Waves(set_config::waves::Note),
    Succession(succession::Note),
    Families(families::Note),
    Owners(owners::Note),
    Images(images::Note),
    Rollouts(rollouts::Note),
    Upgrade(upgrade::Note),
    Boots(boots::Note),
    Members(members::Note),
    Known(known::Note),
    Keys(keys::Note),
    SecureBoot(secure_boot::Note),
}
