//! The console of one person, on the person's own machine.

use std::sync::Arc;

use duet_client::Client;

use crate::{Authenticator, Session};

/// An entrance with one secret. Without it, every user and every web page on the machine could use the client's rights.
#[derive(Debug)]
pub struct Personal {
    secret: String,
    session: Arc<Session>,
}

impl Personal {
    /// Creates an entrance with a new secret.
    #[must_use]
    pub fn new(client: Client) -> Personal {
        Personal { secret: format!("{:032x}", rand::random::<u128>()), session: Arc::new(Session::new(client)) }
    }

    /// Returns the end of the link. A browser does not send this part to any server.
    #[must_use]
    pub fn fragment(&self) -> String {
        format!("#token={}", self.secret)
    }
}

impl Authenticator for Personal {
    fn session(&self, token: Option<&str>) -> Option<Arc<Session>> {
        let token = token.filter(|token| token.len() == self.secret.len())?;
        // The time of the comparison must not tell how much of the secret was right.
        let difference = token.bytes().zip(self.secret.bytes()).fold(0, |sum, (one, other)| sum | (one ^ other));
        (difference == 0).then(|| self.session.clone())
    }
}
