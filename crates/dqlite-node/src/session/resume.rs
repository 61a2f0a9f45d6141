//! Answers the requests by which a connection follows the leader: RESUME and OUTCOME.

use dqlite_proto::session_state::{ABSENT, COMMITTED, Counters, ENDS_SET_UP, Question, UNKNOWN};
use dqlite_proto::{Code, Failure, Request};

use super::Session;
use super::failures::{failure, of_sqlite, refused};
use crate::channel;
use crate::replica::outcomes::Fate;
use crate::status::counters::add;

impl Session<'_> {
    pub(super) fn resume(&self, request: &channel::Request) -> Result<(), Failure> {
        self.refuse_if_local()?;
        let decoded = Request::decode(request.header(), &request.body);

        match decoded {
            Ok(Request::Resume {
                present,
                last_insert_id,
                changes,
                total_changes,
            }) => {
                if present & ENDS_SET_UP != 0 || !self.executor.keeps_receipts() {
                    let connection = self.executor.connection;
                    connection.forget_written_tables().map_err(of_sqlite)?;
                }

                let words = [present, last_insert_id, changes, total_changes];
                self.executor.resume(Counters::from_words(words));
                Ok(())
            }
            Ok(request) if let Some(question) = Question::of(&request) => self.outcome(&question),
            _ => Err(refused("the request is malformed")),
        }
    }

    /// Sends the reply of the lost request, or fails.
    fn outcome(&self, question: &Question) -> Result<(), Failure> {
        self.confirm()?;
        let counters = &self.settings.channels.counters;

        match self.executor.replica.fate_of(question) {
            Fate::Committed(reply) if self.executor.repeat_reply(&reply) => {
                add(&counters.committed_answers, 1);
                Ok(())
            }
            Fate::Absent => {
                add(&counters.absent_answers, 1);
                Err(failure(Code::NOTFOUND, ABSENT))
            }
            Fate::Committed(_) => {
                add(&counters.committed_answers, 1);
                Err(failure(Code::NOTFOUND, COMMITTED))
            }
            Fate::Unknown => {
                add(&counters.unknown_answers, 1);
                Err(failure(Code::NOTFOUND, UNKNOWN))
            }
        }
    }
}
