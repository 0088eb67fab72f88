//! Random choices that a seed repeats.

use anyhow::Context;

/// Returns the number in the environment variable `name`, such as `SEED`, if that is set.
pub(crate) fn number(name: &str) -> anyhow::Result<Option<u64>> {
    let Ok(text) = std::env::var(name) else { return Ok(None) };
    text.parse().map(Some).with_context(|| format!("{name} is not a number"))
}

/// The choices of one seed.
pub(crate) struct Dice {
    stream: blake3::OutputReader,
    /// What to print after a failure.
    pub(crate) input: String,
}

impl Dice {
    pub(crate) fn new(seed: &[u8]) -> Self {
        Self { stream: blake3::Hasher::new().update(seed).finalize_xof(), input: String::new() }
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        let mut bytes = [0; 4];
        self.stream.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % end
    }

    pub(crate) fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    pub(crate) fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    /// Returns about one in `times` of `all`.
    pub(crate) fn some<T: Clone>(&mut self, times: usize, all: &[T]) -> Vec<T> {
        all.iter().filter(|_| self.one_in(times)).cloned().collect()
    }

    /// Returns `least` to `most` results of `make`.
    pub(crate) fn many<T>(
        &mut self,
        least: usize,
        most: usize,
        mut make: impl FnMut(&mut Self) -> T,
    ) -> Vec<T> {
        (0..least + self.below(most - least + 1)).map(|_| make(self)).collect()
    }

    pub(crate) fn note(&mut self, name: &str, text: &str) {
        self.input += &format!("--- {name}\n{text}\n");
    }
}
