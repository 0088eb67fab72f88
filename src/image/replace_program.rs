//! Replaces the bootfabric program in a stored release.

use fabric::id::ObjectId;
use fabric::trust::Release;

use crate::Program;
use crate::build::set_memory_needed;
use crate::build_store::BuildStore;
use crate::earlier::Earlier;
use crate::first_stage::Facts;

impl Program {
    /// Gives `release` a first stage with this program, and with all other files of its present one.
    ///
    /// If the result takes the place of a build under the same version, `replaces` is the id of that build.
    ///
    /// # Errors
    /// If that first stage is missing or damaged, or the new one cannot be written to `place`.
    pub fn replace_in(
        &mut self,
        release: &mut Release,
        replaces: Option<ObjectId>,
        place: &BuildStore,
    ) -> anyhow::Result<()> {
        let earlier = Earlier::open(&place.fabric_store, release)?;
        let options = Some(earlier.options());
        let Earlier { files, microcode, facts, is_zstd, .. } = earlier;
        let known = place.known.for_copy(release);
        let first_stage =
            self.pack(files, microcode, Facts { options, ..facts }, is_zstd, replaces, &known)?;
        release.first_stage = place.store.add_bytes(first_stage)?;
        set_memory_needed(release);
        Ok(())
    }
}
