//! The machines in the order of their names, with an index.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};

use crate::configuration::Machine;

/// The machines by name. Commands look up each of thousands several times, which a tree makes slow.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Machines {
    all: Vec<(String, Machine)>,
    #[serde(skip)]
    index: OnceLock<HashMap<String, usize>>,
    /// The position that was found last. Most callers go through the machines in order, and so need no index.
    #[serde(skip)]
    last: Arc<AtomicUsize>,
}

impl Machines {
    /// Adds a machine whose name comes after all others.
    pub(in crate::configuration) fn push(&mut self, name: String, machine: Machine) {
        self.index.take();
        self.all.push((name, machine));
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Machine> {
        let last = self.last.load(Ordering::Relaxed);
        let is_at = |position: &usize| self.all.get(*position).is_some_and(|(known, _)| known == name);
        let position = match [last, last + 1, 0].into_iter().find(is_at) {
            Some(position) => position,
            None => *self.index.get_or_init(|| self.keys().cloned().zip(0..).collect()).get(name)?,
        };
        self.last.store(position, Ordering::Relaxed);
        Some(&self.all.get(position)?.1)
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (&String, &Machine)> {
        self.all.iter().map(|(name, machine)| (name, machine))
    }

    pub(crate) fn keys(&self) -> impl ExactSizeIterator<Item = &String> {
        self.all.iter().map(|(name, _)| name)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Machine> {
        self.all.iter().map(|(_, machine)| machine)
    }

    pub(in crate::configuration) fn values_mut(&mut self) -> impl Iterator<Item = &mut Machine> {
        self.all.iter_mut().map(|(_, machine)| machine)
    }
}
