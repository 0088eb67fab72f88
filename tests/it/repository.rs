//! Tests that need only this checkout and the program: its layers, its manual, its size and its packages.

pub(crate) mod cargo_install;
pub(crate) mod event_reference;
pub(crate) mod interop_page;
pub(crate) mod layers;
pub(crate) mod long_tests;
pub(crate) mod manual;
pub(crate) mod packages;
pub(crate) mod requirements;
pub(crate) mod size_budgets;
