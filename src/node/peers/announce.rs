//! Announces to other nodes which services this node offers.
//!
//! [`Announcer`] reads `services`, `offer` and `fitness`. It alone changes this node's description in the swarm.

use fabric::swarm::{MemberInfo, RetentionInfo, SwarmHandle};

use crate::subjects::{Fitness, Offer, Reader, Services, any_change};
use crate::supervisor::{OnFailure, Stops, Task};

pub(crate) struct Announcer {
    pub(crate) swarm: SwarmHandle,
    /// The description that the swarm started with.
    pub(crate) me: MemberInfo,
    pub(crate) services: Reader<Services>,
    pub(crate) offer: Reader<Offer>,
    pub(crate) fitness: Reader<Fitness>,
}

impl Task for Announcer {
    const NAME: &'static str = "announcer";
    const ON_FAILURE: OnFailure = OnFailure::Restart;
    const STOPS: Stops = Stops::Last;

    async fn run(&mut self) -> anyhow::Result<()> {
        loop {
            let has_started = self.services.read(|services| services.serves_boot && services.dhcp.is_some());
            let boots = has_started && self.fitness.read(Fitness::answers);
            let Offer { release, own_root, room_mib } = self.offer.get();
            let keeping = self.me.keeping.map(|keeping| RetentionInfo { own_root, ..keeping });
            let http_port = self.services.read(|services| services.http_port);
            let me =
                MemberInfo { boots, http_port, release, spare_mib: room_mib, keeping, ..self.me.clone() };
            if let Err(error) = self.swarm.update_me(me).await {
                tracing::warn!(%error, "this node's description is not valid");
            }
            any_change([&mut self.services, &mut self.offer, &mut self.fitness]).await;
        }
    }
}
