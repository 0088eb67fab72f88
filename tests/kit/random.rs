//! Random choices that a seed repeats.

use anyhow::Context;

/// Returns the number in the environment variable `name`, such as `SEED`, if that is set.
pub fn number(name: &str) -> anyhow::Result<Option<u64>> {
    let Ok(text) = std::env::var(name) else { return Ok(None) };
    text.parse().map(Some).with_context(|| format!("{name} is not a number"))
}

/// The choices of one seed.
pub struct Dice {
    stream: blake3::OutputReader,
    /// What to print after a failure.
    pub input: String,
}

impl Dice {
    pub fn new(seed: &[u8]) -> Self {
        Self { stream: blake3::Hasher::new().update(seed).finalize_xof(), input: String::new() }
    }

    pub fn below(&mut self, end: usize) -> usize {
        let mut bytes = [0; 4];
        self.stream.fill(&mut bytes);
        u32::from_le_bytes(bytes) as usize % end
    }

    pub fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    pub fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())].clone()
    }

    /// Returns about one in `times` of `all`.
    pub fn some<T: Clone>(&mut self, times: usize, all: &[T]) -> Vec<T> {
        all.iter().filter(|_| self.one_in(times)).cloned().collect()
    }

    /// Returns `least` to `most` results of `make`.
    pub fn many<T>(&mut self, least: usize, most: usize, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..least + self.below(most - least + 1)).map(|_| make(self)).collect()
    }

    pub fn note(&mut self, name: &str, text: &str) {
        self.input += &format!("--- {name}\n{text}\n");
    }
}
