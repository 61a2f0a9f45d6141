//! The thread of a session of SQL over HTTP. It counts as any other client, so all limits apply.

use std::io;
use std::sync::Arc;

use dqlite_http::{Control, Serve};
use dqlite_proto::activity::SessionInfo;
use dqlite_proto::framing::HANDSHAKE;
use dqlite_proto::{Code, Failure};
use dqlite_store::Connection;
use dqlite_tls::Peer;

use super::Shared;
use super::cluster_requests::{Client, no_cluster};
use super::connection::{start_thread, too_many_connections};
use super::databases::checked_name;
use super::permission::Level;
use super::registry::{ConnectionPermit, Origin};
use crate::channel::Channel;
use crate::replica::Replica;
use crate::session::failures::failure;
use crate::session::{HolderDetail, Session};
use crate::status::counters::RefusalReason;
use crate::status::line::LineHandle;

impl Shared {
    pub(super) fn start_http_session(
        self: Arc<Self>,
        database: String,
        credential: Option<Peer>,
        control: Arc<Control>,
        serve: Serve,
    ) -> io::Result<()> {
        let place = match admit(&self, &control) {
            Ok(place) => place,
            Err(failure) => {
                serve(Err(failure));
                return Ok(());
            }
        };

        start_thread(move || {
            // Otherwise the closure would take only the number, and free the place at once.
            let place = place;
            let credential = credential.as_ref();
            let channel =
                Channel::of_http(control, Arc::clone(&self.sessions.channels), place.number);
            let list = |peer| self.certified.add(place.number, peer, channel.controls());
            let _listed = credential.map(list);
            let client = Client::new(&self, channel, Level::Statements, credential, HANDSHAKE);

            let (replica, connection) = match open(&client, &database) {
                Ok(opened) => opened,
                Err(failure) => return serve(Err(failure)),
            };
            let mut info = SessionInfo::default();
            (info.database, info.application) = (database, Some("http".to_owned()));
            let mut session = Session::new(
                &self.sessions,
                &replica,
                &client.channel,
                &connection,
                client.list(&replica, info, Some(&connection)),
                HolderDetail::Nothing,
            );
            serve(Ok(&mut session));
        })
    }
}

fn admit(shared: &Shared, control: &Arc<Control>) -> Result<ConnectionPermit, Failure> {
    let place = shared.registry.admit(Origin::Visitor);
    let Some(place) = place.filter(ConnectionPermit::become_client) else {
        shared.counters().refuse(RefusalReason::Connections);
        return Err(failure(Code::NOT_LEADER, too_many_connections(shared)));
    };

    if !place.attach(LineHandle::Http(Arc::clone(control))) {
        return Err(failure(Code::NOT_LEADER, "the node stops"));
    }
    Ok(place)
}

fn open(client: &Client<'_>, database: &str) -> Result<(Arc<Replica>, Connection), Failure> {
    let name = checked_name(database.as_bytes())?;
    client.check_not_revoked()?;
    client.permission.check_read(name)?;

    let replica = client.shared.replica().ok_or_else(no_cluster)?;
    let (settings, access) = (
        &client.shared.sessions,
        client.permission.access_on_leader(),
    );
    let connection = settings.connect(&replica, &client.channel, name, access)?;
    Ok((replica, connection))
}
