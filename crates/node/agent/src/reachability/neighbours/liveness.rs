//! Decides from the answers to pings whether a neighbouring node is silent.
//!
//! ```text
//!  Unknown ── answer ──▶ Answering ── 4 rounds without ──▶ Silent
//!     ▲                      ▲────── 3 answers in a row ─────┤
//!     └──────── answers by TCP for 20 rounds in a row ───────┘
//! ```
//!
//! The state machine counts rounds instead of time, so a pause of this process cannot make a
//! neighbour seem silent.

const SILENT_ROUNDS: u32 = 4;
const RECOVERY_ROUNDS: u32 = 3;
/// If a silent node answers by TCP for this many rounds in a row, it is assumed to filter ICMP.
const CONTRADICTED_ROUNDS: u32 = 20;

/// The best answer of a round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Answer {
    #[default]
    None,
    /// From the node's address.
    Machine,
    /// From the node's bridge, through the pod network.
    Bridge,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Liveness {
    /// The neighbour has never answered a ping, so a missing answer does not mean that it is down.
    #[default]
    Unknown,
    Answering {
        best: Answer,
        n_missed: u32,
    },
    /// The neighbour has stopped answering. Only answers that are at least as good as `best` end
    /// this state, because a rebooting machine answers at its own address long before it has pods
    /// again.
    Silent {
        best: Answer,
        n_rounds: u32,
        n_answered: u32,
        n_contradicted: u32,
    },
}

impl Liveness {
    /// The state after a round.
    pub fn after(self, answer: Answer, answers_tcp: bool) -> Self {
        match self {
            Self::Unknown if answer == Answer::None => self,
            Self::Unknown => Self::Answering { best: answer, n_missed: 0 },
            Self::Answering { best, .. } if answer != Answer::None => {
                Self::Answering { best: best.max(answer), n_missed: 0 }
            }
            Self::Answering { best, n_missed } if n_missed + 1 < SILENT_ROUNDS => {
                Self::Answering { best, n_missed: n_missed + 1 }
            }
            Self::Answering { best, .. } => {
                Self::Silent { best, n_rounds: 0, n_answered: 0, n_contradicted: 0 }
            }
            Self::Silent { best, n_rounds, n_answered, n_contradicted } => {
                let n_answered = if answer >= best { n_answered + 1 } else { 0 };
                let n_contradicted = if answers_tcp { n_contradicted + 1 } else { 0 };
                if n_answered >= RECOVERY_ROUNDS {
                    Self::Answering { best, n_missed: 0 }
                } else if n_contradicted >= CONTRADICTED_ROUNDS {
                    Self::Unknown
                } else {
                    let n_rounds = n_rounds.saturating_add(1);
                    Self::Silent { best, n_rounds, n_answered, n_contradicted }
                }
            }
        }
    }

    pub fn is_silent(self) -> bool {
        matches!(self, Self::Silent { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The state after rounds with an answer from the bridge (b), the machine (m) or nobody (-).
    fn after(rounds: &str, answers_tcp: bool) -> Liveness {
        rounds.chars().fold(Liveness::Unknown, |state, round| {
            let answer = match round {
                'b' => Answer::Bridge,
                'm' => Answer::Machine,
                _ => Answer::None,
            };
            state.after(answer, answers_tcp)
        })
    }

    #[test]
    fn only_a_neighbour_that_has_answered_can_be_silent() {
        for (rounds, is_silent) in [
            ("--------", false),
            ("b---", false),
            ("b----", true),
            ("b---m---b---", false),
            ("b----bb-bb", true),
            ("b----bbb", false),
            ("b----mmmmmm", true),
            ("m----mmm", false),
        ] {
            assert_eq!(after(rounds, true).is_silent(), is_silent, "{rounds}");
        }
    }

    #[test]
    fn silence_lasts_unless_the_node_answers_by_tcp() {
        let rounds = format!("b{}", "-".repeat(200));
        assert_eq!(after(&rounds, true), Liveness::Unknown);
        assert!(after(&rounds, false).is_silent());
    }
}
