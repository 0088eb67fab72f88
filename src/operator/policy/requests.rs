//! Judges a request before anything is read for it, and gives it the policy's own options.

use crate::policy::{Forbidden, Policy, Right, require};
use crate::request::{Commands, Harm, Power, Reboot, Request, SetConfig, StartRollout, Waves};

/// Refuses an `option` that overrides a check, if it `is_given`.
fn refuse_option(option: &str, is_given: bool) -> anyhow::Result<()> {
    require(!is_given, || format!("only a person can approve --{option}"))
}

fn refuse_harms(allowed: &[Harm]) -> anyhow::Result<()> {
    refuse_option("allow", !allowed.is_empty())
}

impl Policy {
    /// Refuses a `request` that the policy can never allow. `command` is the name of the request's command.
    ///
    /// The patterns name every field, so a new option does not compile until it is judged here.
    ///
    /// # Errors
    /// [`Forbidden`].
    pub fn check_request(&self, request: &Request, command: &str) -> anyhow::Result<()> {
        match request {
            Request::SetConfig(set) => {
                let SetConfig { source: _, checks, parent: _, no_undo: _, subnet, allowed, waves: _ } =
                    &**set;
                self.check_right(Right::Config)?;
                refuse_option("allow-private-keys", checks.allows_private_keys)?;
                refuse_option("subnet", subnet.is_some())?;
                refuse_harms(allowed)?;
            }
            Request::AddVersion(add) => self.check_build(&add.release.name)?,
            Request::Release { selector: _, for_all: _, accepts_new_ids, allowed } => {
                self.check_right(Right::Release)?;
                refuse_option("new-ids", *accepts_new_ids)?;
                refuse_harms(allowed)?;
            }
            Request::StartRollout(start) => {
                let StartRollout {
                    image: _,
                    group: _,
                    pace: _,
                    turn: _,
                    restart: _,
                    all_off,
                    accepts_new_ids,
                    allowed,
                    is_dry_run: _,
                    waits: _,
                } = &**start;
                self.check_right(Right::Rollout)?;
                refuse_option("all-off", *all_off)?;
                refuse_option("new-ids", *accepts_new_ids)?;
                refuse_harms(allowed)?;
            }
            Request::Reboot(reboot) => {
                let Reboot { range: _, max_down: _, turn: _, allowed, no_wait: _, is_dry_run: _ } = &**reboot;
                self.check_right(Right::Reboot)?;
                refuse_harms(allowed)?;
            }
            Request::TakeBack { group: _, health: _, allowed, waits: _ }
            | Request::Finish { group: _, allowed }
            | Request::Complete { id: _, allowed } => {
                self.check_any_rollout()?;
                refuse_harms(allowed)?;
            }
            Request::Hold { group: _ } => self.check_any_rollout()?,
            Request::Mark { range: _, kind: _, reason: _ } => self.check_right(Right::Mark)?,
            Request::Power(Power { range: _, switch: _, reason: _, allowed, pace: _ }) => {
                self.check_right(Right::Power)?;
                refuse_harms(allowed)?;
            }
            Request::RecordPower { machines: _, kind: _, reason: _ } => self.check_right(Right::Power)?,
            // No proposal has these. They follow from the rules that operators have signed.
            Request::RetireVersions | Request::Archive => {}
            _ => return Err(Forbidden(format!("only a person can approve `{command}`")).into()),
        }
        self.check_commands(&request.commands())
    }

    /// Refuses a new version of `image`, unless it allows that.
    ///
    /// # Errors
    /// [`Forbidden`].
    pub fn check_build(&self, image: &str) -> anyhow::Result<()> {
        self.check_right(Right::Build)?;
        self.check_image(image)
    }

    /// Checks the right for a command that also applies to a reboot, and to the waves of a configuration.
    fn check_any_rollout(&self) -> anyhow::Result<()> {
        let other = [Right::Reboot, Right::Config].into_iter().find(|right| self.rights.contains(right));
        self.check_right(other.unwrap_or(Right::Rollout))
    }

    fn check_commands(&self, proposed: &Commands) -> anyhow::Result<()> {
        for ((option, command), (_, own)) in proposed.named().into_iter().zip(self.commands.named()) {
            require(command.is_empty() || command == own, || {
                format!("leave out --{option}, which is up to the policy")
            })?;
        }
        Ok(())
    }

    /// Sets the policy's number of canaries in `request`, unless it has one. Forces `config set` to use waves.
    pub(crate) fn complete(&self, request: &mut Request) {
        let pace = match request {
            Request::SetConfig(set) => &mut set.waves.get_or_insert_with(Waves::default).pace,
            Request::StartRollout(start) => &mut start.pace,
            _ => return,
        };
        pace.canary.get_or_insert(self.canary);
    }
}
