//! Tells whether all members can apply a reference, also while some of them are down.
//!
//! An upstream node stops at such an entry. So the leader asks each member before it writes one. A
//! member that does not answer counts with its last answer: that to this node, or else that to an
//! earlier leader, which has recorded it in the internal database.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_proto::RequestKind;
use dqlite_raft::{Member, Raft, Role};
use dqlite_store::{Error, Store};
use parking_lot::Mutex;

use super::internal_database;
use crate::peer::client::PeerClient;
use crate::peer::cluster_id::INTERNAL_DATABASE;
use crate::tls::Security;

/// The time for the answer of a member, and of one that has known references before.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const SHORT_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// A known member that was silent is not asked again for this time. Otherwise a machine that is
/// off would delay each large transaction.
const SILENCE_MEMORY: Duration = Duration::from_secs(10);

/// Asks the node at an address whether it knows references, within a timeout.
pub(crate) type Ask = Box<dyn Fn(&str, Duration) -> Result<bool, String> + Send + Sync>;

pub(crate) struct KnownMembers {
    raft: Raft,
    /// The id of this node, and its way to the others. A node without a network has none.
    asker: OnceLock<(u64, Ask)>,
    store: OnceLock<Weak<Store>>,
    knowledge: Mutex<Knowledge>,
}

/// All by the ids of the members.
#[derive(Default)]
struct Knowledge {
    answers: BTreeMap<u64, bool>,
    silent: BTreeMap<u64, Instant>,
}

impl KnownMembers {
    pub(in crate::replica) fn new(raft: Raft) -> Self {
        Self {
            raft,
            asker: OnceLock::new(),
            store: OnceLock::new(),
            knowledge: Mutex::default(),
        }
    }

    /// Names the store that has the record.
    pub(in crate::replica) fn read_from(&self, store: &Arc<Store>) {
        self.store.get_or_init(|| Arc::downgrade(store));
    }

    pub(crate) fn ask_with(&self, own_id: u64, ask: Ask) {
        self.asker.get_or_init(|| (own_id, ask));
    }

    /// Fails unless each member that gets the log can apply a reference. This waits for the
    /// network. The reason begins with the address of a member.
    pub(crate) fn check(&self) -> Result<(), String> {
        let Some((own_id, ask)) = self.asker.get() else {
            return Err("this node has no network".to_owned());
        };

        for member in self.raft.topology().members {
            // A spare gets no entries.
            if member.role != Role::Spare && member.id != *own_id {
                self.check_member(&member, ask)?;
            }
        }
        Ok(())
    }

    pub(crate) fn note_answer(&self, id: u64, knows_references: bool) {
        let mut knowledge = self.knowledge.lock();
        knowledge.answers.insert(id, knows_references);
        knowledge.silent.remove(&id);
    }

    /// Commits the answers that the record lacks. Only a leader can.
    pub(crate) fn update_record(&self, store: &Store) -> Result<(), Error> {
        let recorded = read_record(store)?;

        let mut known = BTreeSet::new();
        for Member { id, .. } in self.raft.topology().members {
            if self.last_answer(id).unwrap_or(recorded.contains(&id)) {
                known.insert(id);
            }
        }

        if known != recorded {
            write_record(store, &known)?;
        }
        Ok(())
    }

    /// A known member is asked as well, because it may have been downgraded.
    fn check_member(&self, member: &Member, ask: &Ask) -> Result<(), String> {
        let Member { id, address, .. } = member;
        let is_known = self
            .last_answer(*id)
            .unwrap_or_else(|| self.is_recorded(*id));
        let silent_since = self.knowledge.lock().silent.get(id).copied();
        if is_known && silent_since.is_some_and(|time| time.elapsed() < SILENCE_MEMORY) {
            return Ok(());
        }

        let timeout = if is_known {
            SHORT_ANSWER_TIMEOUT
        } else {
            ANSWER_TIMEOUT
        };
        match ask(address, timeout) {
            Ok(true) => self.note_answer(*id, true),
            Ok(false) => {
                self.note_answer(*id, false);
                return Err(format!("{address} is an upstream node; upgrade it"));
            }
            Err(_) if is_known => drop(self.knowledge.lock().silent.insert(*id, Instant::now())),
            Err(reason) => {
                return Err(format!(
                    "{address} does not answer ({reason}); start or remove it"
                ));
            }
        }
        Ok(())
    }

    fn last_answer(&self, id: u64) -> Option<bool> {
        self.knowledge.lock().answers.get(&id).copied()
    }

    fn is_recorded(&self, id: u64) -> bool {
        let Some(store) = self.store.get().and_then(Weak::upgrade) else {
            return false;
        };

        // The caller is in the middle of a statement, whose limits belong to its thread.
        let recorded = thread::scope(|scope| {
            let reader = thread::Builder::new().spawn_scoped(scope, || read_record(&store));
            reader.ok()?.join().ok()?.ok()
        });
        recorded.is_some_and(|ids| ids.contains(&id))
    }
}

/// Asks the node at this address. The request for a copy came with references.
pub(crate) async fn knows_references(
    security: &Security,
    address: &str,
    timeout: Duration,
) -> Result<bool, String> {
    let asked = match PeerClient::connect(security, address, timeout).await {
        Ok(mut peer) => peer.supports(RequestKind::COPY_DATABASE).await,
        Err(reason) => Err(reason),
    };
    asked.map_err(|reason| reason.to_string())
}

fn read_record(store: &Store) -> Result<BTreeSet<u64>, Error> {
    if store.stored_state(INTERNAL_DATABASE).is_none() {
        return Ok(BTreeSet::new());
    }

    let connection = internal_database::reader(store)?;
    let sqlite = connection.sqlite();
    let mut tables = sqlite.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'members'")?;
    if !tables.exists([])? {
        return Ok(BTreeSet::new());
    }

    let mut query = sqlite.prepare("SELECT id FROM members WHERE knows_references")?;
    let ids = query.query_map([], |row| row.get(0).map(i64::cast_unsigned))?;
    Ok(ids.collect::<Result<_, _>>()?)
}

fn write_record(store: &Store, known: &BTreeSet<u64>) -> Result<(), Error> {
    let mut statements = vec![
        "CREATE TABLE IF NOT EXISTS members (id INTEGER PRIMARY KEY, knows_references)".to_owned(),
        "DELETE FROM members".to_owned(),
    ];
    for id in known {
        let id = id.cast_signed();
        statements.push(format!("INSERT INTO members VALUES ({id}, 1)"));
    }
    internal_database::commit(store, &statements.join(";"))
}
