//! The calls that list and end the sessions of nodes.

use dqlite_proto::activity::{self, Item, SessionInfo, StatementInfo};
use dqlite_proto::{Request, Response};

use super::super::mode::calls;
use super::Admin;
use crate::admin::reply;
use crate::error::{Error, Result};
use crate::transport::exchange::unexpected;

impl Admin {
    calls!(
        /// The sessions of all members that answer, also without a leader. Fails if none answers.
        pub async fn sessions(&self) -> Result<Vec<SessionInfo>> {
            let mut answers = Vec::new();
            for address in self.find_members().await? {
                answers.push(self.items(&address, &Request::Sessions).await);
            }
            if answers.iter().any(Result::is_ok) {
                answers.retain(Result::is_ok);
            }
            Ok(answers.into_iter().collect::<Result<Vec<_>>>()?.concat())
        }

        /// The sessions of the node at `address`. The holders of write locks come first.
        pub async fn sessions_from(&self, address: &str) -> Result<Vec<SessionInfo>> {
            self.items(address, &Request::Sessions).await
        }

        /// The totals of the statements of the node at `address`.
        #[doc(hidden)]
        pub async fn statements_from(&self, address: &str) -> Result<Vec<StatementInfo>> {
            self.items(address, &Request::Statements).await
        }

        /// Sends END_SESSION to the node at `address`; `None` if it has no such session.
        #[doc(hidden)]
        pub async fn end_session(
            &self,
            address: &str,
            id: u64,
            kills: bool,
        ) -> Result<Option<bool>> {
            let request = Request::EndSession {
                id,
                kill: kills.into(),
            };
            Ok(self.items(address, &request).await?.pop())
        }

        /// The addresses of the members, from the first configured node that knows them.
        #[doc(hidden)]
        pub async fn member_addresses(&self) -> Result<Vec<String>> {
            self.find_members().await
        }
    );

    async fn find_members(&self) -> Result<Vec<String>> {
        let mut failure = Error::config("no node of the cluster knows its members");
        let stored = self.config.store.get()?.into_iter().map(|it| it.address);
        for host in self
            .config
            .hosts
            .iter()
            .map(|host| host.leads_as().to_owned())
            .chain(stored)
        {
            let members = self.ask_node(&host, &Request::cluster()).await;
            match members.and_then(|response| reply::members(response, &host)) {
                Ok(members) if members.is_empty() => {}
                Ok(members) => return Ok(members.into_iter().map(|it| it.address).collect()),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn items<T: Item>(&self, address: &str, request: &Request<'_>) -> Result<Vec<T>> {
        let (mut node, deadline) = self.connect(address).await?;
        let response: Response = node.demand(&self.io, request, deadline).await?;
        activity::decode(&response).ok_or_else(|| unexpected(address))
    }
}
