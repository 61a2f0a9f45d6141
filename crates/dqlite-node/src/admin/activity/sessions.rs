//! The sessions and the costliest statements of all members.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dqlite_client::internal::sum_statements;
use dqlite_health::{describe_session, describe_statement};
use dqlite_proto::Request;
use dqlite_proto::activity::{self, Item, SessionInfo, StatementInfo};
use serde_json::{Value, json};
use tokio::task::{JoinSet, spawn_blocking};

use super::{MAX_ROWS, shorten};
use crate::node_context::NodeContext;
use crate::peer::client::{PeerClient, PeerError};
use crate::status::sessions::PROBE_DATABASE;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_STATEMENTS: usize = 20;
/// The console's only statement that has no room for the reserved prefix. It takes no lock.
const CONSOLE_BEGIN: &str = "BEGIN TRANSACTION READONLY";

type MemberActivity = Result<(Vec<SessionInfo>, Vec<StatementInfo>), PeerError>;

/// Asks all members at once.
pub(super) async fn gather(node: &Arc<NodeContext>) -> Option<Value> {
    let mut requests = JoinSet::new();
    for member in node.state.members() {
        if member.id != node.id {
            let node = Arc::clone(node);
            requests.spawn(async move { (ask(&node, &member.address).await, member.address) });
        }
    }
    let mut answers = Vec::new();
    while let Some(answer) = requests.join_next().await {
        answers.push(answer.ok()?);
    }

    // Thousands of rows are sorted here, which must not delay the node's own loops.
    let node = Arc::clone(node);
    let work = move || {
        let sessions = &node.state.sessions;
        let own = (sessions.list(), sessions.statements.list());
        answers.push((Ok(own), node.config.address.clone()));
        describe(answers)
    };
    spawn_blocking(work).await.ok()
}

async fn ask(node: &NodeContext, address: &str) -> MemberActivity {
    let mut peer = PeerClient::connect(&node.security, address, ANSWER_TIMEOUT).await?;
    let sessions = list(&mut peer, &Request::Sessions).await?;
    let statements = list(&mut peer, &Request::Statements).await?;
    Ok((sessions, statements))
}

async fn list<T: Item>(peer: &mut PeerClient, request: &Request<'_>) -> Result<Vec<T>, PeerError> {
    let Some(reply) = peer.call_if_supported(request, Duration::ZERO).await? else {
        return Err(io::Error::other("its version lists no sessions").into());
    };
    activity::decode(&reply).ok_or_else(|| io::Error::other("its reply is malformed").into())
}

/// Takes the answer and the address of each member. PURE.
fn describe(mut answers: Vec<(MemberActivity, String)>) -> Value {
    answers.sort_by(|(_, first), (_, second)| first.cmp(second));
    let (mut sessions, mut statements, mut left_out) = (Vec::new(), Vec::new(), Vec::new());
    for (answer, address) in answers {
        match answer {
            Ok((its_sessions, its_statements)) => {
                sessions.extend(its_sessions);
                statements.extend(its_statements);
            }
            Err(error) => left_out.push(json!({ "address": address, "reason": error.to_string() })),
        }
    }

    // The busy ones come first. The rest go by their id, so that they keep their places.
    sessions.sort_by_key(|it| (!it.holds_lock, it.state == "idle", it.id));
    let statements = sum_statements(statements);

    let shortened = |mut row: Value| {
        shorten(&mut row["statement"]);
        row
    };
    let shown_sessions = sessions.iter().take(MAX_ROWS).map(describe_session);
    let costliest = |with_own: bool| -> Value {
        let listed = statements.iter().filter(|it| with_own || !is_own(it));
        let rows = listed.take(MAX_STATEMENTS).map(describe_statement);
        rows.map(shortened).collect()
    };
    json!({
        "sessions": shown_sessions.map(shortened).collect::<Value>(),
        "session_count": sessions.len(),
        "statements": costliest(true),
        "application_statements": costliest(false),
        "left_out": left_out,
    })
}

/// Returns true for a statement of jobs, leases, the feed or the console. Their tables have a
/// reserved prefix.
fn is_own(totals: &StatementInfo) -> bool {
    totals.statement.contains("_dqlite_")
        || totals.statement == CONSOLE_BEGIN
        || totals.database == PROBE_DATABASE
}
