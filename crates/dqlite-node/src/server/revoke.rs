//! Answers REVOKE.

use dqlite_client::internal::name_patterns::{canonical_name, name_matches};
use dqlite_proto::{Code, Failure};
use dqlite_tls::{Facts, Tls};

use super::Shared;
use crate::config::address;
use crate::peer::certificates;
use crate::replica::Replica;
use crate::replica::records::revocation_table;
use crate::session::failures::{check_disks, not_leader, of_store, refused};

/// Commits the change, and closes this node's connections that it concerns. `caller` is the
/// certificate of the client that asks.
pub(super) fn run(
    shared: &Shared,
    replica: &Replica,
    caller: Option<&Facts>,
    name: &str,
    revokes: bool,
) -> Result<(), Failure> {
    let name = canonical_name(name).map_err(refused)?;
    if !replica.affiliation.is_sound() || !replica.wait_for_lease() {
        return Err(not_leader());
    }
    if revokes {
        check_nobody_is_locked_out(shared, replica, caller, &name)?;
    }
    let advised = |failure| {
        if revokes {
            with_way_out(failure)
        } else {
            failure
        }
    };
    check_disks(replica).map_err(advised)?;

    // A new leader may not have read the table since it has applied its predecessor's entries.
    let revocations = &shared.state.revocations;
    let failed = |error| advised(of_store(error, replica));
    revocations.learn(&revocation_table::read(&replica.store).map_err(failed)?);

    // Peers copy what this node has learnt, so it learns the change only after the commit.
    let change = revocations.list().change(&name, revokes);
    revocation_table::write(&replica.store, &change).map_err(failed)?;
    revocations.learn(&change);

    if revokes {
        tracing::warn!("an administrator has revoked {name:?}");
    } else {
        tracing::warn!("an administrator has undone the revocation of {name:?}");
    }
    shared.check_certificates();
    Ok(())
}

/// A revocation is urgent, so the operator should not have to free space first.
fn with_way_out(mut failure: Failure) -> Failure {
    if failure.code == Code::FULL {
        let advice = ". Until then, add the name to the option tls_revoked of each node";
        failure.message.push_str(advice);
    }
    failure
}

/// The nodes would go on accepting the certificate of a member, so its revocation must not look
/// like a success. And as the caller keeps its rights, one administrator is always left.
fn check_nobody_is_locked_out(
    shared: &Shared,
    replica: &Replica,
    caller: Option<&Facts>,
    name: &str,
) -> Result<(), Failure> {
    let identity = shared.security.tls().map(Tls::identity);
    let own = identity.as_ref().and_then(|it| it.own());
    let has_secret = own.is_some_and(Facts::is_made_from_secret);
    if has_secret && own.is_some_and(|own| own.is_named(name)) {
        return Err(refused(format_args!(
            "{name:?} names everybody who has the secret, also the nodes; rotate the secret instead"
        )));
    }

    let (members, revocations) = (replica.members(), &shared.state.revocations);
    let addresses = members.iter().map(|it| it.address.clone()).collect();
    let refresh = certificates::refresh(&shared.security, revocations, addresses);
    shared.sessions.runtime.block_on(refresh);

    let seen = shared.state.credentials.all();
    for member in members {
        let host = address::host(&member.address);
        let is_named = if let Some(certificate) = revocations.certificate_of(&member.address) {
            certificate.is_named(name)
        } else {
            // The member does not answer, but it may have connected to this node before.
            let has_host = |facts: &&Facts| facts.names.iter().any(|it| name_matches(&host, it));
            let own = own.filter(|_| member.id == replica.own.id);
            let mut candidates = seen.iter().map(|it| &it.facts).filter(has_host).chain(own);
            // A certificate usually names its host. One that is made from a secret does not.
            candidates.any(|it| it.is_named(name)) || !has_secret && name_matches(&host, name)
        };
        if is_named {
            return Err(refused(format_args!(
                "{name:?} names the certificate of the member {}; remove that member first, or \
                 give it a certificate with other names",
                member.address
            )));
        }
    }

    if caller.is_some_and(|caller| caller.is_named(name)) {
        return Err(refused(format_args!(
            "{name:?} names the certificate of this connection; connect with that of another \
             administrator, or of a node"
        )));
    }
    Ok(())
}
