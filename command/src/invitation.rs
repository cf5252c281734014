//! The use of an invitation, as `duet join` and `duetd join` share it.

use std::{
    fs::{self, File},
    io::{self, BufRead, IsTerminal, Read},
    path::{Path, PathBuf, absolute},
    time::Duration,
};

use clap::Args;
use duet_proto::enrolment::{Certified, Fingerprint, Hidden, Machine};
use duet_transport::{
    PrivateKey, Tls,
    enrolment::{Access, Dialer, EnrolError, Presented, Purpose, Token, replace_file},
};
use tokio::time::{Instant, sleep};

use crate::{
    contexts::Context,
    failure::{Exit, Failure, about},
    output::say,
};

/// The time for an election, or for the cluster to notice that a replaced node has gone.
const PATIENCE: Duration = Duration::from_secs(15);

// A doc comment would replace the description of each command that has these options.
#[allow(missing_docs)]
#[derive(Clone, Debug, Args)]
#[group(multiple = false)]
pub struct TokenSource {
    /// The invitation, which other users then see in the list of processes [default: ask, or read standard input]
    #[arg(value_parser = |text: &str| Ok::<_, String>(Hidden(text.to_owned())))]
    token: Option<Hidden<String>>,
    /// Read the invitation from a file
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl TokenSource {
    /// Returns the source for the value of an option: an invitation, or `-` for standard input.
    pub fn argument(text: &str) -> Result<TokenSource, std::convert::Infallible> {
        Ok(TokenSource { token: Some(Hidden(text.to_owned())), token_file: None })
    }

    /// Reads the invitation.
    pub fn read(&self) -> Result<Token, Failure> {
        let mut text = Vec::new();
        let mut read = |from: &mut dyn Read| from.take(Token::TEXT_BYTES as u64).read_to_end(&mut text);
        match (&self.token, &self.token_file) {
            (Some(Hidden(token)), _) if token != "-" => read(&mut token.as_bytes())?,
            // The message must not repeat a token that was given in the place of a file.
            (_, Some(path)) => {
                File::open(path).and_then(|mut file| read(&mut file)).map_err(about("--token-file".as_ref()))?
            }
            _ if io::stdin().is_terminal() => {
                say("Paste the invitation, and press Enter:");
                let mut lines = io::stdin().lock().lines();
                let pasted = lines.find(|line| !line.as_ref().is_ok_and(|line| line.trim().is_empty()));
                read(&mut pasted.transpose()?.unwrap_or_default().as_bytes())?
            }
            _ => read(&mut io::stdin())?,
        };
        let is_file = self.token.as_ref().is_some_and(|Hidden(token)| Path::new(token).is_file());
        let advice = if is_file { "; name a file with --token-file" } else { "" };
        let token = Token::find(&text).map_err(|error| Failure::usage(format!("{error}{advice}")))?;
        if self.token.as_ref().is_some_and(|Hidden(token)| token != "-") {
            say(
                "warning: an argument shows in `ps` and in the shell's history; without one, this command asks for the invitation",
            );
        }
        Ok(token)
    }
}

/// A new key that is on the disk before the cluster hears of it. So an interrupted command needs no further use of its invitation.
pub struct PendingKey {
    /// The key.
    pub key: PrivateKey,
    path: PathBuf,
    /// Whether no earlier command can have sent it.
    is_new: bool,
}

impl PendingKey {
    /// Returns the file in a folder that has the key for an invitation.
    pub fn path(folder: &Path, token: &Token) -> PathBuf {
        folder.join(format!("pending-{}.key", Fingerprint::of(&token.secret.0).id()))
    }

    /// Reads the key in a file, or creates it.
    pub fn open(path: PathBuf) -> Result<PendingKey, Failure> {
        let is_new = !path.exists();
        let open = || {
            if !is_new {
                return PrivateKey::from_pem(&fs::read_to_string(&path)?).map_err(io::Error::other);
            }
            let key = PrivateKey::generate(None).map_err(io::Error::other)?;
            path.parent().map_or(Ok(()), create_private)?;
            replace_file(&path, key.pem().as_bytes(), Access::PRIVATE).map(|()| key)
        };
        let key = open().map_err(about(&path))?;
        Ok(PendingKey { key, path, is_new })
    }

    /// Uses the invitation. If that has certainly failed, it deletes the key.
    pub async fn enrol(&self, token: &Token, machine: Option<Machine>) -> Result<(Tls, Certified), Failure> {
        self.enrol_with(&Dialer::udp(), token, machine).await
    }

    /// The same on another network.
    pub async fn enrol_with(
        &self,
        dialer: &Dialer,
        token: &Token,
        machine: Option<Machine>,
    ) -> Result<(Tls, Certified), Failure> {
        let deadline = Instant::now() + PATIENCE;
        let mut may_be_enrolled = !self.is_new;
        let error = loop {
            match dialer.join(token, &self.key, machine.clone()).await {
                Ok(enrolled) => return Ok(enrolled),
                Err(EnrolError::Incomplete(_)) if Instant::now() < deadline => may_be_enrolled = true,
                Err(error) => break error,
            }
            sleep(Duration::from_millis(500)).await;
        };

        let (exit, code, advice) = match error {
            EnrolError::Refused(_) => (Exit::Failed, "refused", ""),
            EnrolError::Unreachable(_) => (Exit::Unreachable, "unreachable", ""),
            EnrolError::Incomplete(_) | EnrolError::Tls(_) => {
                (Exit::Unknown, "outcome_unknown", "; it is safe to repeat this command")
            }
        };
        if exit != Exit::Unknown && !may_be_enrolled {
            fs::remove_file(&self.path).map_err(about(&self.path))?;
        }
        Err(Failure { exit, code, ..Failure::failed(format!("{error}{advice}")) })
    }

    /// Deletes the file, once the key has its final place.
    pub fn finish(self) -> Result<(), Failure> {
        fs::remove_file(&self.path).map_err(about(&self.path))
    }
}

/// All that a client needs for a connection.
pub struct ClientFiles<'a> {
    /// The trusted authorities, in PEM.
    pub authorities: &'a str,
    /// The certificate, in PEM.
    pub certificate: &'a str,
    /// Its key.
    pub key: &'a PrivateKey,
    /// The addresses of some nodes.
    pub endpoints: Vec<String>,
}

impl ClientFiles<'_> {
    /// The names of the files for the authorities, the certificate and the key.
    pub const NAMES: [&'static str; 3] = ["ca.pem", "client.pem", "client.key"];

    /// Writes the files into a folder, and returns a context with them.
    pub fn write(self, folder: &Path) -> Result<Context, Failure> {
        let folder = absolute(folder)?;
        create_private(&folder).map_err(about(&folder))?;
        let [cacert, cert, key] = Self::NAMES.map(|name| folder.join(name));
        for (path, text, access) in [
            (&key, &*self.key.pem(), Access::PRIVATE),
            (&cacert, self.authorities, Access::PUBLIC),
            (&cert, self.certificate, Access::PUBLIC),
        ] {
            replace_file(path, text.as_bytes(), access).map_err(about(path))?;
        }
        Ok(Context { endpoints: self.endpoints, cacert, cert, key, zone: None })
    }
}

/// Returns the error for an invitation that belongs to another command.
#[must_use]
pub fn misplaced(token: &Token) -> Failure {
    let whom = match token.purpose {
        Purpose::Client => "a client",
        Purpose::Node(_) => "a server",
        Purpose::Site => "a site",
    };
    Failure::usage(format!("this invitation is for {whom}; use it with: {}", command_for(token)))
}

/// Returns the command that uses an invitation.
#[must_use]
pub fn command_for(token: &Token) -> &'static str {
    match token.purpose {
        Purpose::Client => "duet join",
        Purpose::Node(_) => "duetd join",
        Purpose::Site => "duetd init --site",
    }
}

/// Returns the reason if the signers of an invitation refuse a key that has joined before. Their silence is no refusal.
pub async fn refusal(token: &Token, tls: &Tls) -> Option<String> {
    let dialer = Dialer::udp();
    match dialer.renew(tls, &token.signers).await {
        Err(EnrolError::Refused(why)) => Some(why),
        _ => None,
    }
}

/// Returns whether a file has the certificate of an authority.
pub fn trusts(file: &Path, authority: Fingerprint) -> bool {
    Presented::in_file(file).iter().any(|certificate| certificate.key() == authority)
}

fn create_private(folder: &Path) -> io::Result<()> {
    folder.parent().map_or(Ok(()), fs::create_dir_all)?;
    crate::files::private_folder(folder)
}
