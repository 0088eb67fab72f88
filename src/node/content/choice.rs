//! Decides which release (one build of an image) a machine boots, by passing this node's state to the [`Chooser`].
//! Refuses to answer while signed heads or rollouts that affect the answer have not arrived.
//!
//! An order is a one-time boot. A step is one machine's state in a rollout. A foreign image is a third-party image.
//!
//! [`Choice`] has no I/O. [`Catalog`] reads its inputs.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use config::known;
use fabric::heads::Heads;
use fabric::id::ObjectId;
use fabric::swarm::SwarmHandle;
use fabric::trust::Arch;
use linux::mac::Mac;
use model::arch::OWN as OWN_ARCH;
use model::foreign;
use model::foreign::once::Orders;
pub(crate) use operator::choice::BootingMachine;
use operator::choice::{Boot, Chooser, resolve_release};
use operator::cold_start::ColdStart;
use pxe::dhcp::ClientKey;
use rollout::{ALL, Scope};

use crate::subjects::{
    ActiveSettings, KnownRollout, NOT_KNOWN, Reader, Revision, Rollouts, Shared, any_change,
};

/// Reads the inputs of a [`Choice`].
#[derive(Clone)]
pub(crate) struct Catalog {
    pub(crate) swarm: SwarmHandle,
    pub(crate) heads: Reader<Revision>,
    pub(crate) settings: Reader<Option<Shared<ActiveSettings>>>,
    pub(crate) rollouts: Reader<Rollouts>,
    /// See [`Choice::least_epoch`].
    pub(crate) least_epoch: u64,
}

impl Catalog {
    /// Calls `read` with what is known now. The signed heads are locked meanwhile, so it must not ask the swarm.
    ///
    /// # Errors
    /// If the settings have not arrived.
    pub(crate) fn read<T>(&self, read: impl FnOnce(Choice<'_>) -> T) -> anyhow::Result<T> {
        let settings = &*self.settings.get().context(NOT_KNOWN)?;
        let rollouts = &self.rollouts.get();
        Ok(self
            .swarm
            .heads(|heads| read(Choice { heads, settings, rollouts, least_epoch: self.least_epoch })))
    }

    /// Returns the releases that some machine boots.
    pub(crate) fn images_in_use(&self) -> anyhow::Result<BTreeSet<ObjectId>> {
        self.read(|choice| choice.images_in_use(operator::publish::now()))
    }

    /// Waits until one of the inputs has changed. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        any_change([&mut self.heads, &mut self.settings, &mut self.rollouts]).await;
    }

    /// Like [`Self::changed`], but ignores the steps of machines. `seen` are the rollouts that the caller has used.
    pub(crate) async fn plans_changed(&mut self, seen: &Rollouts) {
        tokio::select! {
            () = any_change([&mut self.heads, &mut self.settings]) => {}
            () = self.rollouts.until(|rollouts| !rollouts.has_same_plans(seen)) => {}
        }
    }
}

/// All that decides which release a machine boots.
#[derive(Clone, Copy)]
pub(crate) struct Choice<'a> {
    pub(crate) heads: &'a Heads,
    pub(crate) settings: &'a ActiveSettings,
    pub(crate) rollouts: &'a Rollouts,
    /// The epoch of the signed heads (a counter that never falls) when this machine booted.
    /// While this node's heads have a lower epoch, they are out of date, and the node decides nothing.
    pub(crate) least_epoch: u64,
}

impl<'a> Choice<'a> {
    /// Returns a `Chooser` with this node's heads, settings, rollouts and steps, but no one-time boots.
    pub(crate) fn chooser(self) -> Chooser<'a> {
        let ActiveSettings { signed, configuration, .. } = self.settings;
        let rollouts = self.rollouts.of_groups();
        Chooser::new(self.heads, signed, configuration, rollouts).with_steps(&self.rollouts.steps)
    }

    /// Returns what a machine boots from the network, whether or not this node stores that release.
    ///
    /// # Errors
    /// If there is nothing, or not enough is known yet.
    pub(crate) fn next_boot(
        self,
        machine: BootingMachine<'_>,
        arch: Arch,
        orders: &Orders,
    ) -> anyhow::Result<Boot> {
        self.check_complete(machine.name)?;
        self.chooser().with_orders(orders).next_boot(machine, arch)
    }

    /// Returns the release that a machine boots if it has no order.
    ///
    /// # Errors
    /// If there is none, or not enough is known yet.
    pub(crate) fn release_for(self, machine: BootingMachine<'_>, arch: Arch) -> anyhow::Result<ObjectId> {
        let boot = self.next_boot(machine, arch, &Orders::new())?;
        boot.release.context("the configuration lets this machine boot from its local disk")
    }

    /// Returns the foreign image that the configuration gives a machine, if it gives it one.
    pub(crate) fn foreign_image(self, machine: Option<&str>, mac: Option<Mac>) -> Option<&'a str> {
        let image = self.settings.configuration.image_of(machine)?;
        let is_given = foreign::is_local_disk(self.heads, image) || self.knows(machine, mac);
        (is_given && foreign::is_image(self.heads, image)).then_some(image)
    }

    /// Whether a machine counts as known. Only such a machine may boot images that could harm a visitor's computer.
    pub(crate) fn knows(self, machine: Option<&str>, mac: Option<Mac>) -> bool {
        known::is_known_as(self.heads, &self.settings.configuration, machine, mac)
    }

    /// Returns the release that this machine, with the address `mac`, would boot now.
    pub(crate) fn own_release(self, mac: Option<Mac>) -> anyhow::Result<ObjectId> {
        let name = self.settings.own_name.as_deref();
        self.release_for(BootingMachine { name, mac, from_firmware: false }, OWN_ARCH)
    }

    /// Returns the releases that this machine may run, first the one that it would boot now.
    ///
    /// Until the machine is healthy in a rollout, the result has both versions of that rollout. The node that booted the
    /// machine has chosen between them, from steps that the machine may not have received yet.
    pub(crate) fn own_releases(self, mac: Option<Mac>) -> anyhow::Result<Vec<ObjectId>> {
        let step = mac.and_then(|mac| self.rollouts.step_of(mac)).unwrap_or_default();
        let name = self.settings.own_name.as_deref();
        let chooser = self.chooser();
        let known = chooser.image_of(name).and_then(|image| self.rollout_for(name, image));
        let is_done =
            known.is_some_and(|(_, known)| step.rollout == known.rollout.id && step.state.is_done());
        let mut releases = vec![self.own_release(mac)?];
        if known.is_some() && !is_done {
            releases
                .extend(chooser.possible_boots(name, OWN_ARCH).into_iter().filter_map(|boot| boot.release));
        }
        Ok(releases)
    }

    /// Whether a machine that runs the release `runs` would boot another one now. `chooser` is [`Self::chooser`].
    /// `name` is the name in its state: the configuration may know the machine only by its UUID.
    pub(crate) fn is_behind(
        self,
        chooser: &Chooser<'_>,
        mac: Mac,
        name: &str,
        runs: ObjectId,
        arch: Arch,
    ) -> bool {
        let listed = self.settings.configuration.name_of(Some(ClientKey::ethernet(mac.0)), None);
        let machine = BootingMachine { name: listed.or(Some(name)), mac: Some(mac), from_firmware: false };
        let next = chooser.next_boot(machine, arch).ok().and_then(|boot| boot.release);
        self.check_complete(machine.name).is_ok() && next.is_some_and(|next| next != runs)
    }

    /// Returns the rollout of `image` that applies to a machine, and its group.
    pub(crate) fn rollout_for(
        self,
        machine: Option<&str>,
        image: &str,
    ) -> Option<(&'a Scope, &'a KnownRollout)> {
        self.rollouts.by_scope.get_key_value(&self.chooser().rollout_group(machine, image)?.into())
    }

    /// Checks that everything has arrived that decides which version a machine boots.
    pub(crate) fn check_complete(self, machine: Option<&str>) -> anyhow::Result<()> {
        ensure!(self.heads.epoch() >= self.least_epoch, "newer images are signed, but have not arrived yet");
        let mut groups =
            self.settings.configuration.groups_of(machine).iter().map(String::as_str).chain([ALL]);
        ensure!(
            groups.all(|group| self.has_rollout(&group.into())),
            "a rollout is signed, but has not arrived yet"
        );
        Ok(())
    }

    /// Whether the latest rollout of `scope` has arrived, if it has one.
    pub(crate) fn has_rollout(self, scope: &Scope) -> bool {
        let Rollouts { by_scope, ignored, .. } = self.rollouts;
        let is_known =
            |object| ignored.contains(&object) || by_scope.values().any(|known| known.object == object);
        self.heads.object(&scope.head()).is_none_or(is_known)
    }

    /// Returns the rollout in which the machine `mac` takes its steps: that of its `image`, a reboot, or the waves of a
    /// configuration. Returns an error while one of the last two has not arrived, since it may have drained the machine.
    pub(crate) fn turn_of(
        self,
        mac: Mac,
        image: &str,
    ) -> anyhow::Result<Option<(&'a Scope, &'a KnownRollout)>> {
        let mut newest = self.rollout_for(self.settings.own_name.as_deref(), image);
        for scope in [&Scope::Reboot, &Scope::Waves] {
            ensure!(self.has_rollout(scope), "a rollout is signed, but has not arrived yet");
            if let Some((scope, known)) = self.rollouts.by_scope.get_key_value(scope)
                && known.rollout.number_of(mac.0).is_some()
                && newest.is_none_or(|(_, other)| known.rollout.outranks(&other.rollout))
            {
                newest = Some((scope, known));
            }
        }
        Ok(newest)
    }

    /// Returns the release that the rollout of `scope` means by `label`, a `NAME@VERSION`.
    pub(crate) fn rolled_out(self, scope: &Scope, label: &str, arch: Arch) -> Option<ObjectId> {
        resolve_release(self.heads, &scope.head(), label, arch).ok()
    }

    /// Returns the releases that machines of the fabric boot, and the foreign ones that they may be told to boot.
    pub(crate) fn images_in_use(self, now: Option<u64>) -> BTreeSet<ObjectId> {
        self.cold_start().in_use(now)
    }

    /// Returns what machines would get after a power failure.
    pub(crate) fn cold_start(self) -> ColdStart<'a> {
        let ActiveSettings { signed, configuration, .. } = self.settings;
        let rollouts = self.rollouts.of_groups();
        ColdStart::new(self.heads, signed, configuration, rollouts)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use config::configuration::{Configuration, one_text};
    use fabric::id::Hash;
    use fabric::trust::{Head, KeyDir, Settings, SignedHead};
    use rollout::{Report, Rollout, State, Step};

    use super::*;

    const MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);

    fn object(text: &str) -> ObjectId {
        ObjectId(Hash::of(text.as_bytes()))
    }

    /// Version 1 is released, and a rollout of version 2 is signed for all. The configuration pins `n2`.
    fn signed() -> (Heads, ActiveSettings) {
        let directory = tempfile::tempdir().unwrap();
        let operator = KeyDir::new(directory.path().join("keys")).init("test").unwrap();
        let mut heads = Heads::new(operator.trust_root());
        for (name, target) in [
            (format!("image/os/{OWN_ARCH}"), "1"),
            (Head::version("os", "1", OWN_ARCH), "1"),
            (Head::version("os", "2", OWN_ARCH), "2"),
            (Head::version("os", "3", OWN_ARCH), "3"),
            (Scope::all().head(), "rollout"),
        ] {
            let head =
                Head { generation: heads.next_generation(&name), name, target: Some(object(target).0) };
            heads.merge(SignedHead::sign(&operator, &head).unwrap().bytes()).unwrap();
        }
        let signed = Settings { image: Some("os".into()), ..Settings::default_for_bare_switch("test") };
        let text = one_text("node.n2 = {mac = '02:00:00:00:00:02', image = 'os@1'}");
        let configuration = Arc::new(Configuration::read(&text, &signed).unwrap());
        (
            heads,
            ActiveSettings {
                id: None,
                signed,
                configuration,
                own_name: None,
                uefi: crate::subjects::UefiFiles::default(),
                arrived: std::time::Instant::now(),
            },
        )
    }

    /// The rollout, in which the machine has reached `state`.
    fn rollouts(state: State) -> Rollouts {
        let rollout = Rollout {
            id: 7,
            image: "os".into(),
            from: "1".into(),
            to: "2".into(),
            machines: vec![MAC.0],
            canary: 1,
            ..Rollout::default()
        };
        let known = KnownRollout {
            object: object("rollout"),
            rollout: Arc::new(rollout),
            is_held: false,
            in_conflict: false,
        };
        let report = Report { step: Step { rollout: 7, state, ..Step::default() }, is_confirmed: true };
        let steps = Arc::new([(MAC.0, report)].into());
        Rollouts { by_scope: [(Scope::all(), known)].into(), steps, ..Rollouts::default() }
    }

    #[test]
    fn a_pinned_version_comes_before_a_rollout_and_that_before_the_released_version() {
        let (heads, settings) = &signed();
        let rollouts = &rollouts(State::Restarting);
        let choice = Choice { heads, settings, rollouts, least_epoch: 0 };
        let boots = |name, mac| {
            choice.release_for(BootingMachine { name, mac, from_firmware: false }, OWN_ARCH).unwrap()
        };
        assert_eq!(
            [boots(None, Some(MAC)), boots(Some("n2"), Some(MAC)), boots(None, None)],
            ["2", "1", "1"].map(object)
        );
        let is_behind = |runs| choice.is_behind(&choice.chooser(), MAC, "", object(runs), OWN_ARCH);
        assert!(is_behind("1") && !is_behind("2"));
        assert_eq!(choice.own_releases(Some(MAC)).unwrap(), ["2", "1", "2"].map(object));
        let healthy = Choice { rollouts: &self::rollouts(State::Healthy), ..choice };
        assert_eq!(healthy.own_releases(Some(MAC)).unwrap(), [object("2")]);
        assert_eq!(choice.images_in_use(None), ["1", "2"].map(object).into());
    }

    #[test]
    fn nothing_is_chosen_while_something_signed_is_missing() {
        let (heads, settings) = &signed();
        let own = |rollouts: &Rollouts, least_epoch| {
            Choice { heads, settings, rollouts, least_epoch }
                .own_release(Some(MAC))
                .map_err(|error| error.to_string())
        };
        assert_eq!(own(&rollouts(State::Returned), heads.epoch()), Ok(object("1")));
        assert!(own(&rollouts(State::Returned), heads.epoch() + 1).unwrap_err().contains("newer images"));
        assert!(own(&Rollouts::default(), 0).unwrap_err().contains("a rollout is signed"));
        assert_eq!(
            own(&Rollouts { ignored: [object("rollout")].into(), ..Rollouts::default() }, 0),
            Ok(object("1"))
        );
    }
}
