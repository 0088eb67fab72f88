//! The option `--allow`, which overrides a named safety check, such as the one against unbootable machines.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use operator::plan::Harm;

/// The option of the commands that can keep machines from booting.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct AllowArgs {
    /// Accept a harm: unbootable, losing-machines or ending-jobs
    #[arg(long = "allow", value_name = "HARM", value_delimiter = ',', value_parser = harm(), hide_possible_values = true)]
    pub(super) harms: Vec<Harm>,
}

fn harm() -> impl TypedValueParser<Value = Harm> {
    let find = |name: String| {
        Harm::ALL.iter().copied().find(|harm| harm.name() == name).ok_or("there is no such harm")
    };
    PossibleValuesParser::new(Harm::ALL.iter().map(|harm| harm.name())).try_map(find)
}
