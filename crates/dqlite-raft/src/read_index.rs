//! The questions by which a follower confirms its reads, and their messages. PURE.
//!
//! `driver/read_index.rs` explains the exchange.

use std::collections::VecDeque;
use std::time::Instant;

use dqlite_log::message::AppendResult;

const QUESTION: u64 = 1 << 63;
const ANSWER: u64 = 1 << 62;
/// The first number of a process is below this, so that no later one reaches the two flags.
pub(crate) const MAX_FIRST_NUMBER: u64 = 1 << 61;

/// A message about a read index.
///
/// Libdqlite has no such message. So it travels in the fields of an answer, as a
/// [`LeaseRequest`](crate::stamp::LeaseRequest) does:
///
/// | field | content |
/// |---|---|
/// | `term` | 0, which every raft ignores |
/// | `rejected` | 0. A lease request has its leader's term here. |
/// | `last_index` | the term of a question; the index of an answer, or 0 |
/// | `features` | [`QUESTION`] or [`ANSWER`], and the number of the question |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMessage {
    /// A follower asks the leader of this term.
    Question { number: u64, term: u64 },
    /// The commit index of the leader. `None` if the node cannot confirm that it leads.
    Answer { number: u64, index: Option<u64> },
}

impl ReadMessage {
    pub(crate) fn encode(self) -> AppendResult {
        let (features, last_index) = match self {
            Self::Question { number, term } => (QUESTION | number, term),
            Self::Answer { number, index } => (ANSWER | number, index.unwrap_or(0)),
        };
        AppendResult {
            term: 0,
            rejected: 0,
            last_index,
            features,
        }
    }

    /// `None` for a real answer, and for a lease request.
    pub(crate) fn decode(message: &AppendResult) -> Option<Self> {
        if message.term != 0 || message.rejected != 0 {
            return None;
        }

        let (number, value) = (message.features & !(QUESTION | ANSWER), message.last_index);
        match message.features & (QUESTION | ANSWER) {
            QUESTION => Some(Self::Question {
                number,
                term: value,
            }),
            ANSWER => Some(Self::Answer {
                number,
                index: (value > 0).then_some(value),
            }),
            _ => None,
        }
    }
}

/// How the wait of a reader has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// The read may begin.
    Confirmed,
    /// The leader has not confirmed it in time. That says nothing about the next read.
    Late,
    /// This node lags, or follows no leader that confirms reads.
    Refused,
}

/// The questions of a follower whose readers still wait, the oldest first.
#[derive(Debug)]
pub(crate) struct Questions<R>(VecDeque<Question<R>>);

#[derive(Debug)]
struct Question<R> {
    number: u64,
    term: u64,
    deadline: Instant,
    state: QuestionState,
    /// The reads that had arrived when the question was sent.
    readers: Vec<R>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum QuestionState {
    Sent,
    Answered { index: u64 },
    Refused,
}

impl<R> Default for Questions<R> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<R> Questions<R> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a question that is sent now. No reader may join an earlier question: the leader may
    /// have answered that one before it acknowledged a write that the reader must see.
    pub(crate) fn add(&mut self, number: u64, term: u64, deadline: Instant, readers: Vec<R>) {
        self.0.push_back(Question {
            number,
            term,
            deadline,
            state: QuestionState::Sent,
            readers,
        });
    }

    /// Takes the answer to a question. It also answers the earlier questions, which may be lost.
    ///
    /// An unknown number belongs to a question that has ended, or to an earlier process. The node
    /// lags if it has not applied the index at `deadline`.
    pub(crate) fn answer(&mut self, number: u64, index: Option<u64>, deadline: Instant) {
        let Some(last) = self.0.iter().position(|it| it.number == number) else {
            return;
        };

        for question in self.0.iter_mut().take(last + 1) {
            if question.state == QuestionState::Sent {
                question.deadline = deadline;
                question.state = match index {
                    Some(index) => QuestionState::Answered { index },
                    None => QuestionState::Refused,
                };
            }
        }
    }

    /// The waiting readers of each question.
    pub(crate) fn readers(&mut self) -> impl Iterator<Item = &mut Vec<R>> {
        self.0.iter_mut().map(|question| &mut question.readers)
    }

    /// The highest index that the leader of this term has reported as committed.
    pub(crate) fn committed(&self, term: u64) -> u64 {
        let mut committed = 0;
        for question in self.0.iter().filter(|it| it.term == term) {
            if let QuestionState::Answered { index } = question.state {
                committed = committed.max(index);
            }
        }
        committed
    }

    /// Removes the readers that wait no longer.
    ///
    /// `term` is `None` while the node follows no leader.
    pub(crate) fn take_decided(
        &mut self,
        applied: u64,
        term: Option<u64>,
        now: Instant,
    ) -> Vec<(R, Confirmation)> {
        let mut decided = Vec::new();
        self.0.retain_mut(|question| {
            let confirmation = match question.state {
                QuestionState::Answered { index } if index <= applied => Confirmation::Confirmed,
                _ if term != Some(question.term) => Confirmation::Refused,
                QuestionState::Refused => Confirmation::Late,
                _ if now < question.deadline => return true,
                QuestionState::Sent => Confirmation::Late,
                QuestionState::Answered { .. } => Confirmation::Refused,
            };
            decided.extend(question.readers.drain(..).map(|it| (it, confirmation)));
            false
        });
        decided
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Confirmation::{Confirmed, Late, Refused};
    use super::*;
    use crate::stamp::LeaseRequest;

    const TERM: u64 = 5;

    /// The readers "a" and "b" have the questions 7 and 8.
    fn two_questions(deadline: Instant) -> Questions<&'static str> {
        let mut questions = Questions::default();
        questions.add(7, TERM, deadline, vec!["a"]);
        questions.add(8, TERM, deadline, vec!["b"]);
        questions
    }

    #[test]
    fn messages_differ_from_answers_and_lease_requests() {
        let (number, term) = (MAX_FIRST_NUMBER + 3, TERM);
        for message in [
            ReadMessage::Question { number, term },
            ReadMessage::Answer {
                number,
                index: Some(9),
            },
            ReadMessage::Answer {
                number,
                index: None,
            },
        ] {
            let encoded = message.encode();
            assert_eq!(ReadMessage::decode(&encoded), Some(message));
            assert_eq!(ReadMessage::decode(&AppendResult { term, ..encoded }), None);
        }

        let request = LeaseRequest {
            stamp: 0,
            promise: None,
            answers_questions: true,
            grants_permits: false,
        };
        assert_eq!(ReadMessage::decode(&request.encode(TERM)), None);
    }

    #[test]
    fn an_answer_confirms_no_later_reader_and_waits_for_its_index() {
        let now = Instant::now();
        let mut questions = two_questions(now + Duration::from_secs(1));

        questions.answer(7, Some(20), now + Duration::from_secs(1));
        assert_eq!(questions.take_decided(19, Some(TERM), now), []);
        assert_eq!(
            questions.take_decided(20, Some(TERM), now),
            [("a", Confirmed)]
        );

        // A repeated answer, and the answer for an earlier process.
        questions.answer(7, Some(20), now + Duration::from_secs(1));
        questions.answer(900, Some(20), now + Duration::from_secs(1));
        assert_eq!(questions.take_decided(20, Some(TERM), now), []);
    }

    #[test]
    fn a_later_answer_replaces_a_lost_one() {
        let now = Instant::now();
        let mut questions = two_questions(now + Duration::from_secs(1));

        questions.answer(8, Some(20), now + Duration::from_secs(1));
        assert_eq!(questions.committed(TERM), 20);
        assert_eq!(questions.committed(TERM + 1), 0);
        let decided = questions.take_decided(20, Some(TERM), now);
        assert_eq!(decided, [("a", Confirmed), ("b", Confirmed)]);
    }

    #[test]
    fn readers_are_refused_without_a_leader_or_an_answer() {
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        for (term, time, end) in [
            (None, now, Refused),
            (Some(TERM + 1), now, Refused),
            (Some(TERM), now + second, Late),
        ] {
            let mut questions = two_questions(now + second);
            let decided = questions.take_decided(99, term, time);
            assert_eq!(decided, [("a", end), ("b", end)]);
        }

        // This node lags behind the first answer, and the leader has no lease for the second.
        let mut questions = two_questions(now + second);
        questions.answer(7, Some(100), now + Duration::from_secs(1));
        questions.answer(8, None, now + Duration::from_secs(1));
        assert_eq!(questions.take_decided(99, Some(TERM), now), [("b", Late)]);
        let decided = questions.take_decided(99, Some(TERM), now + second);
        assert_eq!(decided, [("a", Refused)]);
    }
}
