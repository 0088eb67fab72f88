//! Asks a running system whether the configuration has taken effect.
//!
//! A question is one such check, and the plan lists them. A round runs all open questions once. A question stays open until
//! it passes, and runs again only after the next change. The rounds run in one task, which ends with the [`Inquiry`].

mod accounts;
mod cloud_init;
mod homes;
mod services;
mod stores;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use config::configuration::progress::retrying;
use linux::kexec::has_systemd;
use tokio::task::JoinSet;

pub(super) use self::homes::Home;
use super::live::{is_booting, retry_pause};
use super::name_service::Database;

/// Timeout for one program.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The round from which a disagreement is a problem. Before that, a service may still be restarting.
const REPORTING_ROUND: u32 = 3;
/// The last round, after about three minutes, for a question that is still open but reports no problem.
const LAST_OPTIONAL_ROUND: u32 = 8;
/// The pause between rounds while the system boots, and how many of those rounds do not count.
const BOOT_PAUSE: Duration = Duration::from_secs(5);
const MAX_BOOT_ROUNDS: u32 = 60;

/// The questions of one plan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Questions(pub(super) Vec<Question>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Question {
    /// Do programs get these accounts as the file in `/etc` has them?
    Accounts(Database, Vec<String>),
    /// Which of these accounts does a directory service have?
    Directory(Database, Lookup),
    /// Does a time service use these servers, and answer others if the machine `serves`?
    Time { servers: Vec<String>, has_chrony: bool, serves: bool },
    /// Does systemd-resolved run?
    Resolver,
    /// Can this directory hold the layers of containers?
    Store(String),
    /// Has cloud-init run without complaint, if it has booted with the seed of this instance?
    CloudInit { instance: String },
    /// Does this home directory on a mount exist? The node makes it if it can.
    Home(Home),
}

/// The names to look up in the directory services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Lookup {
    /// The names of the services in nsswitch.conf.
    pub(super) services: Vec<String>,
    /// The record of the services' earlier answers, as the plan has read it.
    pub(super) known: String,
    /// The accounts that the services must have, each with the field and the reason to report otherwise.
    pub(super) required: BTreeMap<String, (String, String)>,
    /// Local accounts that a directory service's account of the same name replaces.
    pub(super) optional: BTreeSet<String>,
}

/// What the system has reported.
#[derive(Debug, Default)]
struct Answer {
    /// Where the system disagrees: the field, and the reason with its remedy.
    problems: Vec<(String, String)>,
    /// The accounts that the system lacks, such as `user ann`.
    missing: Vec<String>,
    /// Whether the problems stay until the next boot.
    is_final: bool,
    /// Whether a later answer may add something, although nothing is wrong.
    is_open: bool,
    /// Whether a directory service has reported something that the plan did not know.
    has_news: bool,
}

impl Answer {
    fn of(field: &str, result: Result<(), String>) -> Self {
        Self { problems: Vec::from_iter(result.err().map(|why| (field.to_owned(), why))), ..Self::default() }
    }
}

impl Question {
    async fn ask(&self, address: IpAddr) -> Answer {
        match self {
            Self::Accounts(database, names) => accounts::compare(*database, names).await,
            Self::Directory(database, lookup) => accounts::look_up(*database, lookup).await,
            Self::Time { servers, has_chrony, serves } => {
                Answer::of("ntp", services::time(servers, *has_chrony, serves.then_some(address)).await)
            }
            Self::Resolver => Answer::of("dns", services::resolver().await),
            Self::Store(directory) => Answer::of("containers", stores::check(directory)),
            Self::CloudInit { instance } => cloud_init::verdict(instance),
            Self::Home(home) => home.make().await,
        }
    }
}

/// The result of asking all open questions once.
#[derive(Default)]
struct Round {
    open: Vec<(Question, Answer)>,
    has_news: bool,
    is_booting: bool,
}

async fn ask_all(questions: Vec<Question>, address: IpAddr, pause: Duration) -> Round {
    tokio::time::sleep(pause).await;
    let mut round = Round::default();
    for question in questions {
        let answer = question.ask(address).await;
        round.has_news |= answer.has_news;
        if answer.is_open || !answer.problems.is_empty() {
            round.open.push((question, answer));
        }
    }
    round.is_booting = !round.open.is_empty() && has_systemd() && is_booting().await;
    round
}

/// The questions about one change, and the answers so far.
#[derive(Default)]
pub struct Inquiry {
    all: Questions,
    /// The questions to ask again, each with its last answer.
    open: Vec<(Question, Option<Answer>)>,
    rounds: u32,
    boot_rounds: u32,
    pause: Duration,
    task: JoinSet<Round>,
}

impl Inquiry {
    /// Replaces the questions, and forgets all answers.
    pub fn ask(&mut self, all: Questions) {
        let open = all.0.iter().map(|question| (question.clone(), None)).collect();
        *self = Self { all, open, ..Self::default() };
    }

    /// Forgets all answers.
    pub fn ask_again(&mut self) {
        self.ask(self.all.clone());
    }

    /// Asks the open questions when they are due, on the machine with this `address`. Returns whether the configuration
    /// must be applied again, because of what a directory service has reported. If this is cancelled, nothing is lost.
    pub async fn advance(&mut self, address: IpAddr) -> bool {
        if self.task.is_empty() && !self.open.is_empty() {
            let questions = self.open.iter().map(|(question, _)| question.clone()).collect();
            self.task.spawn(ask_all(questions, address, self.pause));
        }
        let Some(Ok(round)) = self.task.join_next().await else { return std::future::pending().await };
        let has_news = round.has_news;
        self.record(round);
        has_news
    }

    fn record(&mut self, mut round: Round) {
        if round.is_booting && self.boot_rounds < MAX_BOOT_ROUNDS {
            self.boot_rounds += 1;
            self.pause = BOOT_PAUSE;
        } else {
            self.rounds += 1;
            self.pause = retry_pause(self.rounds);
        }
        if self.rounds >= LAST_OPTIONAL_ROUND {
            round.open.retain(|(_, answer)| !answer.problems.is_empty());
        }
        self.open = round.open.into_iter().map(|(question, answer)| (question, Some(answer))).collect();
    }

    fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.open.iter().filter_map(|(_, answer)| answer.as_ref())
    }

    /// Whether enough rounds have passed for a disagreement to count as a problem.
    fn reports(&self) -> bool {
        self.rounds >= REPORTING_ROUND
    }

    /// Returns where the system disagrees.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for answer in self.answers().filter(|_| self.reports()) {
            for (field, why) in &answer.problems {
                problems
                    .push(format!("{field}: {}", if answer.is_final { why.clone() } else { retrying(why) }));
            }
        }
        problems
    }

    /// Returns what is neither confirmed nor a problem yet.
    pub fn waiting(&self) -> Option<String> {
        if self.open.iter().any(|(_, answer)| answer.is_none()) {
            return Some("the system to confirm the change".to_owned());
        }
        let (field, _) = self.answers().find_map(|answer| answer.problems.first())?;
        (!self.reports()).then(|| field.clone())
    }

    /// Returns the accounts that a directory service must have and has not reported, each with whether that is a
    /// problem yet. A rollout compares these names with those of an earlier release.
    pub fn broken(&self) -> BTreeMap<String, bool> {
        let mut broken = BTreeMap::new();
        for entry in &self.open {
            match entry {
                (_, Some(answer)) => {
                    broken.extend(answer.missing.iter().map(|account| (account.clone(), self.reports())));
                }
                (Question::Directory(database, lookup), None) => {
                    broken
                        .extend(lookup.required.keys().map(|name| (accounts::part(*database, name), false)));
                }
                (_, None) => {}
            }
        }
        broken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inquiry() -> Inquiry {
        let mut inquiry = Inquiry::default();
        inquiry.ask(Questions(vec![Question::Resolver]));
        inquiry
    }

    fn round(answer: Answer, is_booting: bool) -> Round {
        Round { open: vec![(Question::Resolver, answer)], has_news: false, is_booting }
    }

    #[test]
    fn a_disagreement_becomes_a_problem_even_if_the_boot_never_ends() {
        for (is_booting, rounds) in [(false, REPORTING_ROUND), (true, MAX_BOOT_ROUNDS + REPORTING_ROUND)] {
            let mut inquiry = inquiry();
            for _ in 0..rounds {
                assert!(inquiry.waiting().is_some() && inquiry.problems().is_empty());
                inquiry.record(round(Answer::of("dns", Err("no".into())), is_booting));
            }
            assert_eq!(inquiry.problems(), ["dns: retrying: no"]);
            assert_eq!(inquiry.waiting(), None);
        }
    }

    #[tokio::test]
    async fn a_system_that_agrees_is_not_asked_again() {
        let mut inquiry = inquiry();
        for _ in 0..LAST_OPTIONAL_ROUND {
            assert_eq!(inquiry.open.len(), 1);
            inquiry.record(round(Answer { is_open: true, ..Answer::default() }, false));
            assert!(inquiry.waiting().is_none() && inquiry.problems().is_empty());
        }
        assert!(
            tokio::time::timeout(Duration::ZERO, inquiry.advance(IpAddr::from([127, 0, 0, 1])))
                .await
                .is_err()
        );
        assert!(inquiry.task.is_empty());
    }
}
