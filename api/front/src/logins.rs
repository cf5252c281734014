//! The way from a proof to a user, for every protocol. Each login and each refusal enters the audit log here.
//!
//! A *person* is a user of the whole cluster, as in the HTTP API. A *guest* is a user of one namespace, as in etcd's API.

use std::sync::Arc;

use duet_gate::{ClientContext, Gate};
use duet_proto::{NamespaceName, Who};

use crate::{Caller, Denied, Users, users::person};

/// The users of a listener, with the gate that knows the others.
#[derive(Clone, Debug)]
pub struct Logins {
    gate: Arc<Gate>,
    users: Arc<Users>,
}

impl Logins {
    /// Returns the logins of a listener.
    #[must_use]
    pub fn new(gate: Arc<Gate>, users: Arc<Users>) -> Logins {
        Logins { gate, users }
    }

    /// Returns the gate.
    #[must_use]
    pub fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    /// Returns the users in the configuration, which also hash new passwords.
    #[must_use]
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// Returns the person of a token, or else that of the certificate, as far as this node knows the catalog.
    #[must_use]
    pub fn known_person(&self, token: Option<&str>, caller: &Caller) -> Option<Who> {
        person(token, caller, &*self.gate.policy(), self.gate.now_ms())
    }

    /// Returns the person of a token.
    ///
    /// # Errors
    /// [`Denied::InvalidToken`].
    pub async fn person(&self, token: &str, caller: &Caller) -> Result<Who, Denied> {
        self.prove(caller, "log in", || self.known_person(Some(token), caller).ok_or(Denied::InvalidToken)).await
    }

    /// Returns the namespace of a guest's request, and the guest's way through the gate.
    ///
    /// # Errors
    /// [`Denied`].
    pub async fn guest(
        &self,
        token: Option<&str>,
        caller: &Caller,
    ) -> Result<(NamespaceName, Arc<ClientContext>), Denied> {
        let select = || self.users.access().select(token, caller, &*self.gate.policy(), self.gate.now_ms());
        let guest = self.prove(caller, "request", select).await?;
        caller.note_other_key(&self.gate, &guest);
        Ok((guest.namespace.clone(), caller.context(&self.gate, guest)))
    }

    /// Returns a token for [`Logins::person`].
    ///
    /// # Errors
    /// [`Denied::WrongPassword`].
    pub async fn log_in_person(&self, caller: &Caller, user: &str, password: &str) -> Result<String, Denied> {
        self.gate.catch_up().await;
        let token = self.users.log_in(user, password, &*self.gate.policy(), self.gate.now_ms()).await;
        self.note_login(caller, user, token, |token| self.known_person(Some(token), caller))
    }

    /// Returns a token for [`Logins::guest`].
    ///
    /// # Errors
    /// [`Denied::NoUsers`] or [`Denied::WrongPassword`].
    pub async fn log_in_guest(&self, caller: &Caller, user: &str, password: &str) -> Result<String, Denied> {
        self.gate.catch_up().await;
        let policy = self.gate.policy();
        let token = self.users.authenticate(user, password, caller, &*policy, self.gate.now_ms()).await;
        let guest = |token: &str| self.users.access().select(Some(token), caller, &*policy, self.gate.now_ms());
        self.note_login(caller, user, token, |token| guest(token).ok().map(Who::Guest))
    }

    /// Notes that a connection has no user. `claimed` is the name in a certificate that no longer counts.
    pub fn refuse(&self, caller: &Caller, claimed: Option<&str>) {
        caller.note_refusal(&self.gate, "log in", claimed, Denied::NoUser);
    }

    async fn prove<T>(
        &self,
        caller: &Caller,
        action: &str,
        check: impl Fn() -> Result<T, Denied>,
    ) -> Result<T, Denied> {
        if let Ok(proved) = check() {
            return Ok(proved);
        }
        // Another node may have issued the token for a password that this node does not know yet.
        Box::pin(self.gate.catch_up()).await;
        check().inspect_err(|denied| caller.note_refusal(&self.gate, action, None, *denied))
    }

    fn note_login(
        &self,
        caller: &Caller,
        user: &str,
        token: Result<String, Denied>,
        holder: impl FnOnce(&str) -> Option<Who>,
    ) -> Result<String, Denied> {
        match &token {
            Ok(token) if let Some(who) = holder(token) => caller.note_login(&self.gate, who),
            Ok(_) => {}
            Err(denied) => caller.note_refusal(&self.gate, "log in", Some(user), *denied),
        }
        token
    }
}
