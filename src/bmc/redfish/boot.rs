//! Sets the boot override of a Redfish system, and reads it back: a BMC may answer 200 and change nothing.

use serde_json::{Value, json};

use super::{Https, MAX_RETRIES, RETRY_PAUSE, Redfish, Response, link};
use crate::failure::Failure;
use crate::http::Request;

const TARGET: &str = "BootSourceOverrideTarget";
const ENABLED: &str = "BootSourceOverrideEnabled";
const MODE: &str = "BootSourceOverrideMode";

/// What to do about the mode, UEFI or BIOS.
#[derive(Default)]
struct Mode {
    /// The value to send.
    sent: Option<&'static str>,
    /// Whether to leave it out if the BMC refuses it.
    is_optional: bool,
    /// Whether the BMC reports the new mode only after the next boot.
    is_deferred: bool,
}

impl Mode {
    /// Chooses UEFI unless `is_bios`. What the BMC shows is no guide: Supermicro shows `Legacy` while no override is set.
    fn of(system: &Value, is_bios: bool) -> Self {
        let Some(shown) = system["Boot"][MODE].as_str() else { return Self::default() };
        let wanted = if is_bios { "Legacy" } else { "UEFI" };
        let maker = system["Manufacturer"].as_str().unwrap_or_default();
        // On Dell the field is the firmware's lasting mode. Any value starts a job, which boots the machine twice.
        if maker.starts_with("Dell") || system["Oem"].get("Dell").is_some() {
            let sent = (is_bios && shown != wanted).then_some(wanted);
            return Self { sent, is_optional: false, is_deferred: true };
        }
        // Supermicro, AMI and ASRock need the mode even if it is unchanged. On some HPE models it is read-only.
        Self { sent: Some(wanted), is_optional: !is_bios || shown == wanted, is_deferred: false }
    }
}

/// Whether a resource shows a network boot. Some BMCs show each override as `Continuous`.
fn is_set(resource: &Response, mode: Option<&str>) -> bool {
    let boot = &resource.body["Boot"];
    let is_other_mode = mode.zip(boot[MODE].as_str()).is_some_and(|(wanted, shown)| wanted != shown);
    boot[TARGET] == "Pxe" && matches!(boot[ENABLED].as_str(), Some("Once" | "Continuous")) && !is_other_mode
}

impl<H: Https> Redfish<H> {
    /// Makes the next boot a network boot. A second call sets the override again only if the BMC has lost it.
    pub(super) fn set_network_boot(&mut self, is_bios: bool) -> Result<(), Failure> {
        let (path, system) = self.system()?;
        let settings = self.settings(&system)?;
        let (place, resource) =
            settings.as_ref().map_or((&path, &system), |(place, resource)| (place, resource));
        if self.has_set_boot && (is_set(resource, None) || is_set(&system, None)) {
            return Ok(());
        }
        let mut mode = Mode::of(&system.body, is_bios);
        let mut response = self.patch(place, resource.entity_tag(), &body(mode.sent))?;
        if response.status == 400 && mode.is_optional && !response.is_busy() {
            mode.sent = None;
            response = self.patch(place, resource.entity_tag(), &body(None))?;
        }
        if response.says("UnableToModifyDuringSystemPOST") {
            return Err(Failure::InFirmware);
        }
        response.success("boot from the network")?;
        // Verify the mode only for a BIOS boot, because some BMCs always show `Legacy`.
        let mode = mode.sent.filter(|_| is_bios && !mode.is_deferred);
        for retry in 0..=MAX_RETRIES {
            if retry > 0 {
                self.https.pause(RETRY_PAUSE);
            }
            // A BMC may move the values from the settings to the system at once.
            if is_set(&self.get(place)?.success("show its boot settings")?, mode)
                || *place != path && is_set(&self.system()?.1, mode)
            {
                self.has_set_boot = true;
                return Ok(());
            }
        }
        Err(Failure::ignored_boot())
    }

    /// Returns the separate resource in which Nokia, NVIDIA and iDRAC 10 take the override, with its path.
    fn settings(&mut self, system: &Response) -> Result<Option<(String, Response)>, Failure> {
        let Some(path) = link(&system.body["@Redfish.Settings"]["SettingsObject"]) else { return Ok(None) };
        let settings = self.get(path)?;
        // Lenovo's settings resource has only the boot order, and no override.
        Ok(settings.body["Boot"].get(TARGET).is_some().then(|| (path.to_owned(), settings)))
    }

    /// Changes a resource. AMI needs its entity tag; other BMCs refuse a weak tag, or any.
    fn patch(&mut self, path: &str, tag: Option<&str>, body: &Value) -> Result<Response, Failure> {
        let strong = tag.and_then(|tag| tag.strip_prefix("W/"));
        let request = Request { method: "PATCH", path, body: Some(body), if_match: None };
        for tag in tag.into_iter().chain(strong) {
            let response = self.change(Request { if_match: Some(tag), ..request })?;
            if response.status != 412 {
                return Ok(response);
            }
        }
        self.change(request)
    }
}

fn body(mode: Option<&str>) -> Value {
    let mut boot = json!({ TARGET: "Pxe", ENABLED: "Once" });
    if let Some(mode) = mode {
        boot[MODE] = mode.into();
    }
    json!({ "Boot": boot })
}
