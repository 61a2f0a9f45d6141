//! The thread of a session of SQL over HTTP. It counts as any other client, so all limits apply.

use std::io;
use std::sync::Arc;

use dqlite_http::{Control, Serve};
use dqlite_proto::activity::SessionInfo;
use dqlite_proto::framing::HANDSHAKE;
use dqlite_proto::{Code, Failure};
use dqlite_store::Connection;
use dqlite_tls::Peer;

use crate::channel::Channel;
use crate::replica::Replica;
use crate::server::Shared;
use crate::server::cluster_requests::{Client, no_cluster};
use crate::server::connection::{start_thread, too_many_connections};
use crate::server::databases::checked_name;
use crate::server::permission::Level;
use crate::server::registry::{Origin, Place};
use crate::session::failures::failure;
use crate::session::{HolderDetail, Session};
use crate::status::counters::RefusalReason;
use crate::status::line::LineHandle;

pub(super) fn start(
    shared: Arc<Shared>,
    database: String,
    credential: Option<Peer>,
    control: Arc<Control>,
    serve: Serve,
) -> io::Result<()> {
    let place = match admit(&shared, &control) {
        Ok(place) => place,
        Err(failure) => {
            serve(Err(failure));
            return Ok(());
        }
    };

    start_thread(move || {
        // The place is free only after the session. Otherwise the closure would copy its number.
        let place = place;
        let credential = credential.as_ref();
        let channel =
            Channel::of_http(control, Arc::clone(&shared.sessions.channels), place.number);
        let list = |peer| shared.certified.add(place.number, peer, channel.controls());
        let _listed = credential.map(list);
        let client = Client::new(&shared, channel, Level::Statements, credential, HANDSHAKE);

        let (replica, connection) = match open(&client, &database) {
            Ok(opened) => opened,
            Err(failure) => return serve(Err(failure)),
        };
        let mut info = SessionInfo::default();
        (info.database, info.application) = (database, Some("http".to_owned()));
        let mut session = Session::new(
            &shared.sessions,
            &replica,
            &client.channel,
            &connection,
            client.list(&replica, info, Some(&connection)),
            HolderDetail::Nothing,
        );
        serve(Ok(&mut session));
    })
}

fn admit(shared: &Shared, control: &Arc<Control>) -> Result<Place, Failure> {
    let place = shared.registry.admit(Origin::Visitor);
    let Some(place) = place.filter(Place::become_client) else {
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
