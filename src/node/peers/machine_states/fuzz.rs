//! Entry points for `tests/fuzz`. The program does not call them.

use std::time::Duration;

use fabric::id::{Hash, NodeId};
use fabric::swarm::{MAX_VALUE, Record};

use super::{MachineState, STATES, newest, next, wire};
pub use crate::peers::faults::fuzz::faults;
pub use crate::peers::reach::fuzz::obstacles;

/// Reads what several nodes wrote about one machine, and writes the next state. Texts must be printable.
pub fn machine_states(values: &[&[u8]]) -> Option<()> {
    let record = |value: &&[u8]| Record {
        topic: STATES,
        key: vec![2; 6],
        author: NodeId(Hash::of(value)),
        value: value.to_vec(),
        age: Duration::from_secs(1),
    };
    let records: Vec<_> = values.iter().filter(|value| value.len() <= MAX_VALUE).map(record).collect();
    let (mac, known) = newest(&records).into_iter().next()?;
    let MachineState { name, image, version, failure, config, boot, .. } = &known.state;
    let failure = failure.as_ref().map_or_default(ToString::to_string);
    for text in [name, image, version, &failure, &config.text(), &boot.class, &boot.missing] {
        assert!(!text.contains(char::is_control), "{:?}", known.state);
    }
    let own = wire::decode(&records.first()?.value).ok()?;
    let new = next(None, own.after(Some(&known.state)).timed(Some(&known)))?;
    let written = wire::decode(&new.clone().record(mac, None)?.0.value);
    assert_eq!(
        written.map(|state| (state.change, state.step, state.booted_at)),
        Ok((new.change, new.step, new.booted_at))
    );
    Some(())
}
